"""Groups a Service's candidate backends by address, and builds the records that agents get."""

from collections.abc import Container, Iterator, Mapping
from operator import attrgetter
from typing import Final

from cilia.contracts.services import Backend, BackendKey, BackendState, Service
from cilia.model.allocation.index import assign
from cilia.model.allocation.records import Mark
from cilia.runtime.net.spans import ip_to_int
from services.loadbalancer.state.topology import Topology, node_point, ring_point
from services.loadbalancer.tables.members import SEVERITY, Member
from services.loadbalancer.tables.quota import RemoteBackendQueues

CHECKED_STATES: Final = (BackendState.ACTIVE, BackendState.TERMINATING)
NO_OVERRIDE: Final = Mark()


class BackendCandidates:
    """One Service's candidate backends (*members*), by address."""

    __slots__ = ("members", "name", "own", "queues", "service", "targets")

    def __init__(self, name: str, service: Service) -> None:
        self.name, self.service = name, service
        self.members: dict[str, tuple[Member, ...]] = {}
        self.own = self.targets = 0
        """The number of local-cluster members, and their total number of ports."""
        self.queues = RemoteBackendQueues() if service.balancing.is_global else None

    def __iter__(self) -> Iterator[Member]:
        return (member for members in self.members.values() for member in members)

    def add(self, member: Member) -> list[str]:
        """Add a member; return the addresses whose rows may change."""
        self.members[member.listed.address] = (*self.members.get(member.listed.address, ()), member)
        if self.queues and member.cluster:
            return [member.listed.address, *self.queues.add(member)]
        self.own, self.targets = self.own + 1, self.targets + member.targets
        return [member.listed.address]

    def remove(self, member: Member) -> list[str]:
        """Remove a member; return the addresses whose rows may change."""
        others = list(self.members[member.listed.address])
        others.remove(member)
        assign(self.members, member.listed.address, tuple(others) or None)
        if self.queues and member.cluster:
            return [member.listed.address, *self.queues.remove(member)]
        self.own, self.targets = self.own - 1, self.targets - member.targets
        return [member.listed.address]

    def at(self, address: str) -> dict[BackendKey, Member]:
        """Return an address's effective members: local ones, or else the first remote cluster's."""
        ranked = sorted(self.members.get(address, ()), key=attrgetter("rank"))
        if self.queues:
            remote = (each for each in ranked if each.cluster and self.queues.is_within_limit(each))
            ranked = [each for each in ranked if not each.cluster] or sorted(remote, key=attrgetter("cluster"))[:1]
        return {BackendKey(self.name, address, member.ports): member for member in ranked}

    def topology_points(self, address: str) -> tuple[int, ...]:
        """Return the points of the topology on which the rows of an address depend."""
        nodes = {member.listed.node for member in self.members.get(address, ()) if not member.cluster}
        points = tuple(node_point(node) if node else ip_to_int(address) for node in nodes)
        return (*points, ring_point(address)) if points and self.service.balancing.check else points

    def override_tags(self) -> set[str]:
        """Return the tags of all marks that can apply to the current members."""
        checked = self if self.service.balancing.check else ()
        return {member.tag for member in self} | {member.health_tag for member in checked if not member.cluster}

    def row(self, member: Member, marks: Mapping[str, tuple[Mark, int]], topology: Topology) -> Backend:
        """Return a member's row. If its source and its marks disagree, the worst state applies."""
        listed, (mark, _) = member.listed, marks.get(member.tag, (NO_OVERRIDE, 0))
        node, state = listed.node or topology.node_at(listed.address), max(listed.state, mark.state, key=SEVERITY)
        if self.service.gateway_labels and node in topology.stale:  # no agent reports its readiness
            state = max(state, BackendState.TERMINATING, key=SEVERITY)
        is_checked = self.service.balancing.check is not None and state in CHECKED_STATES
        return Backend(
            generation=self.service.generation,
            state=BackendState.QUARANTINED if is_checked and member.health_tag in marks else state,
            weight=listed.weight if mark.weight is None else mark.weight,
            node=node,
            zone=listed.zone or topology.zone_of(node),
            pod=listed.pod,
            for_zones=listed.for_zones,
            for_nodes=listed.for_nodes,
            checker=topology.checker_of(node, listed.address) if is_checked else "",
            is_leaving=self.service.balancing.external_local
            and topology.is_live(node)
            and (state is BackendState.TERMINATING or topology.is_leaving(node)),
        )

    def remote_row(self, member: Member, marks: Mapping[str, tuple[Mark, int]], draining: Container[str]) -> Backend:
        """Return a remote member's row. Its own cluster checks its health, and may be draining."""
        listed, (mark, _) = member.listed, marks.get(member.tag, (NO_OVERRIDE, 0))
        of_cluster = BackendState.TERMINATING if member.cluster in draining else BackendState.ACTIVE
        return Backend(
            generation=self.service.generation,
            state=max(listed.state, mark.state, of_cluster, key=SEVERITY),
            weight=listed.weight if mark.weight is None else mark.weight,
            node=listed.node,
            zone=listed.zone,
            pod=listed.pod,
            cluster=member.cluster,
        )

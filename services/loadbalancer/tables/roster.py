"""Roster of one service: its members and the rows that they give, address by address."""

from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Final

from cilia.contracts.services import Backend, BackendKey, BackendState, Service
from services.loadbalancer.state.index import assign
from services.loadbalancer.state.records import Mark
from services.loadbalancer.state.spans import number_of
from services.loadbalancer.state.topology import Topology, node_point, ring_point
from services.loadbalancer.tables.members import SEVERITY, Member

CHECKED: Final = (BackendState.ACTIVE, BackendState.TERMINATING)
UNMARKED: Final = Mark()


class Roster:
    """Members by address."""

    __slots__ = ("members", "name", "service", "targets")

    def __init__(self, name: str, service: Service) -> None:
        self.name, self.service = name, service
        self.members: dict[str, tuple[Member, ...]] = {}
        self.targets = 0
        """Number of all members' ports."""

    def __iter__(self) -> Iterator[Member]:
        return (member for members in self.members.values() for member in members)

    def add(self, member: Member) -> None:
        """Take a member in."""
        self.members[member.listed.address] = (*self.members.get(member.listed.address, ()), member)
        self.targets += member.targets

    def remove(self, member: Member) -> None:
        """Let a member go."""
        others = list(self.members[member.listed.address])
        others.remove(member)
        assign(self.members, member.listed.address, tuple(others) or None)
        self.targets -= member.targets

    def at(self, address: str) -> dict[BackendKey, Member]:
        """Return the members that count at an address."""
        ranked = sorted(self.members.get(address, ()), key=attrgetter("rank"))
        return {BackendKey(self.name, address, member.ports): member for member in ranked}

    def points(self, address: str) -> tuple[int, ...]:
        """Return the points of the topology on which the rows of an address depend."""
        nodes = {member.listed.node for member in self.members.get(address, ())}
        points = tuple(node_point(node) if node else number_of(address) for node in nodes)
        return (*points, ring_point(address)) if points and self.service.balancing.check else points

    def tags(self) -> set[str]:
        """Return the tags whose marks have a meaning."""
        checked = self if self.service.balancing.check else ()
        return {member.tag for member in self} | {member.health_tag for member in checked}

    def row(self, member: Member, marks: Mapping[str, tuple[Mark, int]], topology: Topology) -> Backend:
        """Return a member's row; of all that is said of its state, the worst holds."""
        listed, (mark, _) = member.listed, marks.get(member.tag, (UNMARKED, 0))
        node, state = listed.node or topology.node_at(listed.address), max(listed.state, mark.state, key=SEVERITY)
        is_checked = self.service.balancing.check is not None and state in CHECKED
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
        )

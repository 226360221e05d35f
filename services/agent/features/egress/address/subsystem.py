"""Announces the floating addresses of the gateway groups that this node is ready to serve."""

from collections import defaultdict
from collections.abc import Iterator, Set
from functools import partial

from cilia.contracts.egress import EgressPolicy, GatewayGroup
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import ip_text, parse_packed, unpack_ip
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import Subsystem
from services.agent.core.events.log import EventLog
from services.agent.features.bgp.desired import EgressRoute
from services.agent.features.bgp.exchange import BgpExchange
from services.agent.features.egress.address.election import (
    DRAINING,
    GatewayElection,
    Rank,
    Ranks,
    gateway_candidate,
    node_id,
)
from services.agent.features.egress.policies import EgressPolicies, EgressReport
from services.agent.features.l2.claims import KernelClaims
from services.agent.features.l2.rank import ConnectionState
from services.agent.features.l2.speaker import Role
from services.agent.features.l2.uplinks import UplinkSpeakers


class FloatingAddresses(Subsystem):
    """Leaves the previous agent's announcements alone until :meth:`set_ready` is first called."""

    def __init__(
        self,
        cluster: str,
        kernel: Kernel,
        policies: EgressPolicies,
        *,
        bgp: BgpExchange,
        log: EventLog,
        claims: KernelClaims,
    ) -> None:
        self._cluster, self._kernel, self._policies, self._bgp, self._claims = cluster, kernel, policies, bgp, claims
        self._node, self._id = log.node, node_id(cluster, log.node)
        self._ready: Set[int] | None = None
        self._wanted = defaultdict[int, dict[bytes, Ranks]](dict)
        """The L2 addresses of each uplink. Speakers share the inner dictionaries."""
        self._uplinks = UplinkSpeakers(
            kernel, log, subject="egress addresses", claims=claims, find_role=self._find_role
        )
        policies.changed.subscribe(self._update)
        policies.reporting.subscribe(self._report)
        kernel.host.updated.subscribe(self._update)
        self._update()

    def loops(self) -> dict[str, Loop]:
        """Return the loop that runs the L2 speakers."""
        return {"egress addresses": self._uplinks.run}

    def set_ready(self, groups: Set[int]) -> None:
        """Set the groups that this node can serve, and whose NAT mappings it has."""
        self._ready = groups
        self._update()

    def _own_addresses(self) -> Iterator[tuple[str, EgressPolicy, GatewayGroup]]:
        for policy in self._policies.policies.values():
            for group in policy.groups:
                if group.is_floating and any(each.name == self._node for each in group.nodes):
                    yield from ((address, policy, group) for address in group.addresses)

    def _update(self) -> None:
        if self._ready is None:
            has_routes = any(group.announce == "bgp" for _, _, group in self._own_addresses())
            self._bgp.set_egress_routes(None if has_routes else ())
            return
        routes, wanted = [], defaultdict[int, dict[bytes, Ranks]](dict)
        for address, policy, group in self._own_addresses():
            if group.id not in self._ready:
                continue
            if group.announce == "bgp":
                routes.append(self._route_of(address, policy, group))
            elif uplink := self._find_uplink(address):
                wanted[uplink][parse_packed(address)] = self._ranks_of(group)
        self._bgp.set_egress_routes(routes)
        self._uplinks.attend(wanted)
        for uplink in {*self._wanted, *wanted}:
            shared = self._wanted[uplink]
            self._uplinks.mark_changed(uplink, {*shared, *wanted[uplink]})
            shared.clear()
            shared.update(wanted[uplink])
        self._claims.retain(lambda address, uplink: address in wanted[uplink])

    def _find_uplink(self, address: str) -> int:
        """Return the Ethernet uplink with the address's subnet, or else the main uplink, or 0."""
        segments, main = self._kernel.devices.segments, self._kernel.devices.uplinks
        on_link = [index for index, segment in segments.items() if segment.contains(address)]
        usable = (index for index in on_link or main if index in segments and segments[index].is_uplink)
        return min(usable, key=lambda index: index not in main, default=0)

    def _ranks_of(self, group: GatewayGroup) -> Ranks:
        return {node_id(self._cluster, each.name): Rank(each.is_draining, at) for at, each in enumerate(group.nodes)}

    def _route_of(self, address: str, policy: EgressPolicy, group: GatewayGroup) -> EgressRoute:
        ranks = self._ranks_of(group)
        own = ranks[self._id]
        return EgressRoute(address, policy.labels, sorted(ranks.values()).index(own), own.is_draining)

    def _find_role(self, uplink: int, _name: str) -> Role:
        own, wanted = gateway_candidate(self._id, uplink), self._wanted[uplink]

        def standing() -> ConnectionState:
            ranks = next(iter(wanted.values()), None)  # a drain applies to all groups
            return DRAINING if ranks and ranks[self._id].is_draining else ConnectionState.CONNECTED

        return Role(own, partial(GatewayElection, own, wanted), standing)

    def _report(self, report: EgressReport) -> None:
        speakers = self._uplinks.speakers.values()
        report.held = tuple(ip_text(unpack_ip(address)) for each in speakers for address in each.held)
        for address, policy, group in self._own_addresses():
            if group.id not in (self._ready or ()):
                cause = "the node is not ready to serve the policy"
            elif group.announce == "bgp":
                cause = self._bgp.why_unadvertised(self._route_of(address, policy, group))
            else:
                cause = self._why_unclaimed(address)
                if not any(each.contains(address) for each in self._kernel.devices.segments.values()):
                    text = "is in no subnet of the uplinks, so replies arrive only if the router has it on its link"
                    report.doubts.setdefault(group.id, f"{address} {text}")
            if cause:
                report.unannounced.setdefault(group.id, f"{address} is not announced: {cause}")

    def _why_unclaimed(self, address: str) -> str:
        """Return why this node neither holds an address nor stands by, or an empty string."""
        if not (uplink := self._find_uplink(address)):
            return "no Ethernet uplink leads to its subnet; check the agent's setting 'uplinks'"
        speaker = self._uplinks.speakers.get(uplink)
        if speaker and not speaker.has_carrier:
            return f"{self._kernel.devices.segments[uplink].name} has no link"
        is_claimed = speaker and speaker.is_claimed(parse_packed(address))
        return self._uplinks.errors.get(uplink, "" if is_claimed else "the L2 election has no winner yet")

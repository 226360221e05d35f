"""Writes the planned groups to the kernel, and withholds each until it has its peers' mappings."""

from collections import defaultdict
from collections.abc import Callable, Mapping

from cilia.abi.structs import EgressNatGroup
from cilia.contracts.egress import ServedGroup
from services.agent.base.address import ip_text, unpack_ip
from services.agent.features.egress.gateway.desired import GroupPlan, is_ready, withhold
from services.agent.features.egress.gateway.maps import GatewayMaps
from services.agent.features.egress.gateway.peers import PeerSync


class GroupReconciler:
    """The groups of a node that has the gateway's maps.

    Attributes:
        filling: Groups that wait only for the mappings of their peers.
    """

    def __init__(
        self, maps: GatewayMaps, send: Callable[[str, int, bytes], None], on_settled: Callable[[], None]
    ) -> None:
        self.maps = maps
        self.sync = PeerSync(maps, send, on_settled)
        self._entries: Mapping[int, EgressNatGroup] = dict(maps.served.items())
        self._plans: Mapping[int, GroupPlan] = {}
        self.filling: frozenset[int] = frozenset()

    @property
    def ready(self) -> frozenset[int]:
        """The groups whose probes the kernel answers. They stay ready across an agent's restart."""
        return frozenset(number for number, entry in self._entries.items() if is_ready(entry))

    def apply(self, plans: Mapping[int, GroupPlan]) -> None:
        """Serve exactly these groups. Raises DatapathError."""
        shared = defaultdict[str, list[int]](list)
        for number, plan in plans.items():
            for peer in plan.peers:
                shared[peer].append(number)
        self.sync.set_peers(shared)
        starting = {number for number, plan in plans.items() if is_ready(plan.entry)} - self.ready
        for peer in {peer for number in starting - self.filling for peer in plans[number].peers}:
            self.sync.restart(peer)
        self.filling = frozenset(
            number for number in starting if any(self.sync.is_awaited(peer, number) for peer in plans[number].peers)
        )
        entries = {
            number: withhold(plan.entry) if number in self.filling else plan.entry for number, plan in plans.items()
        }
        covered = (each for plan in plans.values() for each in plan.covered)
        self.maps.set_groups(entries, {number for number, plan in plans.items() if plan.is_floating}, covered)
        self._entries, self._plans = entries, plans

    def describe(self) -> dict[int, ServedGroup]:
        """Return the state of each group."""
        shortages = self.maps.read_shortages()
        return {
            number: ServedGroup(
                tuple(ip_text(unpack_ip(each.address)) for each in (plan.entry.ipv4, plan.entry.ipv6) if each.is_ready),
                plan.problem,
                shortages.get(number, ()),
            )
            for number, plan in self._plans.items()
        }

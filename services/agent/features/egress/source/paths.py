"""Chooses the gateways of a group from the answers to probes. No I/O.

Time is counted in rounds of probes, so an agent that gets no CPU cannot time out a gateway.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from cilia.abi.structs import EgressPath, EgressPathKey
from cilia.contracts.egress import GatewayGroup
from services.agent.base.address import ipv4_to_int

MAX_MISSES: Final = 4
STARTUP_ROUNDS: Final = 40
"""Rounds for which ``--wait`` expects the first answer of a gateway, which loads its programs."""
STANDBY_ROUNDS: Final = 12
"""The same once another gateway has answered. It is well below the default timeout of ``--wait``,
because a node without the egress address never answers.
"""
NO_GATEWAY: Final = (True, True, True)
"""The rank of a group whose gateways are all silent."""

Paths = Mapping[EgressPathKey, EgressPath]


@dataclass(slots=True)
class Gateway:
    """A node of a group, as the probes show it.

    Attributes:
        address: The egress address in its latest answer.
        misses: Rounds since that answer.
        lone_misses: Those of these rounds in which another gateway of the policy answered. Only
            they end established flows, because in other rounds the fault may be this node's own.
    """

    name: str = ""
    is_draining: bool = False
    has_answered: bool = False
    address: str = ""
    misses: int = 0
    lone_misses: int = 0

    @property
    def is_silent(self) -> bool:
        """Whether the gateway gets no new flows."""
        return self.misses >= MAX_MISSES

    @property
    def is_lost(self) -> bool:
        """Whether the gateway is silent, and this node is not the cause."""
        return self.lone_misses >= MAX_MISSES

    @property
    def rank(self) -> tuple[bool, bool, bool]:
        """New flows use the first gateway with the lowest rank."""
        return self.is_silent, not self.has_answered, self.is_draining


class GroupPaths:
    """The gateways of one group for one IP family.

    Args:
        policy: The name of the group's policy.
        inherited: The entries of cilia_egress_paths, so that a restarted agent moves no flow.
    """

    def __init__(self, policy: str, group: GatewayGroup, *, family: int, inherited: Paths) -> None:
        self.policy, self.family = policy, family
        self.gateways: dict[int, Gateway] = {}
        self.set_group(group)
        for node, gateway in self.gateways.items():
            if path := inherited.get(self.key(node)):
                gateway.has_answered = True
                gateway.misses = MAX_MISSES if path.is_silent else 0
                gateway.lone_misses = gateway.misses if path.node != node else 0

    def key(self, node: int) -> EgressPathKey:
        """Return the map key for the flows of a gateway, or with 0 for new flows."""
        return EgressPathKey(self.group.id, node, self.family)

    def set_group(self, group: GatewayGroup) -> None:
        """Follow a change of the group. Its remaining nodes keep their state."""
        known, self.gateways, self.group = self.gateways, {}, group
        for each in group.nodes:
            node = ipv4_to_int(each.ipv4)
            gateway = self.gateways[node] = known.get(node) or Gateway()
            gateway.name, gateway.is_draining = each.name, each.is_draining

    def has_answer(self, answers: Mapping[EgressPathKey, str]) -> bool:
        """Return True if one of the gateways has answered in a round."""
        return any(answers.get(self.key(node)) for node in self.gateways)

    def record(self, answers: Mapping[EgressPathKey, str], *, has_answer: bool) -> None:
        """Count a round. Each probed gateway has an egress address, or else an empty string.

        Args:
            has_answer: A gateway of the policy has answered for this IP family.
        """
        probed = [(each, answers[key]) for node, each in self.gateways.items() if (key := self.key(node)) in answers]
        for gateway, address in probed:
            if address:
                gateway.has_answered, gateway.address = True, address
                gateway.misses = gateway.lone_misses = 0
            else:
                gateway.misses += 1
                gateway.lone_misses += has_answer

    def choose(self) -> int:
        """Return the gateway for new flows, or 0. It need not have been probed yet."""
        ranks = {node: each.rank for node, each in self.gateways.items() if not each.is_silent}
        return min(ranks, key=ranks.__getitem__, default=0)

    def rank(self) -> tuple[bool, ...]:
        """Return the rank of the gateway for new flows, or NO_GATEWAY."""
        return self.gateways[node].rank if (node := self.choose()) else NO_GATEWAY

    def entries(self) -> dict[EgressPathKey, EgressPath]:
        """Return the entries of cilia_egress_paths."""
        chosen, is_floating = self.choose(), self.group.is_floating
        entries = {self.key(0): EgressPath(chosen, is_floating, False)}
        are_all_lost = all(each.is_lost for each in self.gateways.values())
        for node, gateway in self.gateways.items():
            if is_floating and not are_all_lost:
                target = chosen if chosen and (gateway.is_silent or gateway.is_draining) else node
            else:
                target = 0 if gateway.is_lost else node
            entries[self.key(node)] = EgressPath(target, is_floating, gateway.is_silent)
        return entries

    def address_of(self, gateway: Gateway) -> str:
        """Return the egress address at a gateway, or an empty string if it is not known yet."""
        return (self.group.egress_ipv4 if self.family == 4 else self.group.egress_ipv6) or gateway.address


def follow_gateway(paths: Paths, key: EgressPathKey) -> int:
    """Return the gateway on which a path's flows continue, or 0 (bpf/lib/pipeline/egress.h)."""
    if path := paths.get(key):
        return path.node
    path = paths.get(key._replace(node=0))
    return path.node if path and path.is_floating else 0


def path_id(group: int, node: int) -> int:
    """Return the number by which events name a group's gateway (bpf/lib/ct/egress.h)."""
    return group ^ node

"""Tracks what the nodes that still run Cilium announce. No I/O.

Cilium and Cilia elect the node that answers ARP separately, so only one of them may serve an L2
policy. Cilium keeps a policy until the last of its nodes that the policy selects begins to move.
BGP needs no such rule, because any number of nodes may advertise an address.
"""

from collections import Counter
from collections.abc import Mapping

from msgspec.structs import replace

from cilia.contracts.announcements import Announcements, ServiceChoice
from cilia.contracts.migration import NETWORK_LABEL
from cilia.contracts.services import Service


class CiliumAnnouncements:
    """The rules of Cilium's nodes.

    Attributes:
        choices: Services -> number of rules on Cilium's nodes that announce them.
    """

    def __init__(self) -> None:
        self.choices = Counter[ServiceChoice]()
        self._policies = Counter[str]()
        self._nodes: dict[str, Announcements] = {}

    def snapshot(self) -> tuple[frozenset[str], frozenset[ServiceChoice]]:
        """Return a value that changes whenever Cilia's nodes or the pools are affected."""
        return frozenset(self._policies), frozenset(self.choices)

    def put(self, node: str, row: Announcements, labels: Mapping[str, str] | None) -> None:
        """Record what a node would announce with Cilia. A moving node announces nothing."""
        self.remove(node)
        self._nodes[node] = row = Announcements() if NETWORK_LABEL in (labels or {}) else row
        self._policies.update(each.name for each in row.l2)
        self.choices.update(_choices_of(row))

    def remove(self, node: str) -> None:
        """Forget a node, if it ran Cilium."""
        if row := self._nodes.pop(node, None):
            self._policies -= Counter(each.name for each in row.l2)
            self.choices -= Counter(_choices_of(row))

    def left_to_cilia(self, node: str, row: Announcements) -> Announcements:
        """Return the part of a node's row that its agent must carry out."""
        if node in self._nodes:
            return Announcements()
        return (
            replace(row, l2=tuple(each for each in row.l2 if each.name not in self._policies))
            if self._policies
            else row
        )

    def addresses_of(self, name: str, service: Service) -> set[str]:
        """Return the addresses of a Service that Cilium announces."""
        return {address for choice in self.choices for address in choice.addresses_of(name, service)}


def _choices_of(row: Announcements) -> list[ServiceChoice]:
    return [*(each.services for each in row.l2), *(each.services for each in row.exports if each.services)]

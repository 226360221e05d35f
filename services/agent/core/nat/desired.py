"""Computes cilia_non_masquerade, the destination CIDRs exempt from masquerading. No I/O.

These are the CIDRs in the agent's settings, and the cluster's pod networks.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from services.agent.base.address import Prefix, prefix
from services.agent.core.node.feed import blocks_of


class NonMasqueradeCidrs:
    """The desired non-masquerade prefixes, updated incrementally.

    Args:
        configured: CIDRs from the settings, which do not depend on the nodes.
    """

    def __init__(self, configured: Iterable[str]) -> None:
        self._claims = Counter(prefix(cidr) for cidr in configured)
        self._blocks: dict[NodeName, tuple[Prefix, ...]] = {}
        self._changed = set(self._claims)

    @property
    def desired(self) -> Mapping[Prefix, int]:
        """Desired prefixes, each with the number of settings and nodes that claim it."""
        return self._claims

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of the nodes table."""
        for name in (*removes, *upserts):
            row = upserts.get(name)
            old, new = self._blocks.pop(name, ()), blocks_of(row)
            if new:
                self._blocks[name] = new
            self._claims.update(new)
            for block in old:
                self._claims[block] -= 1
                if not self._claims[block]:
                    del self._claims[block]
            self._changed.update(set(old) ^ set(new))

    def take_changes(self) -> set[Prefix]:
        """Return the prefixes that may have been added or removed since the last call."""
        changed, self._changed = self._changed, set()
        return changed

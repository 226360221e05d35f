"""Remembers the address blocks that other nodes have lost. No I/O.

The pods of a deleted node may still run, but the cluster does not know their labels. As
``world``, they would pass a broad allow rule and miss the deny rules. Their block is therefore
*closed*: its traffic is dropped until a node has the block again, or it leaves the pools.
"""

from collections.abc import Iterable
from typing import Final

from cilia.abi.enums import IpcacheFlag
from cilia.contracts.identities import Reserved
from cilia.contracts.tables import Pool
from services.agent.base.address import Prefix, prefix
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.prefixes import PrefixMap

CLOSED: Final = Location(Reserved.POD, flags=IpcacheFlag.UNPLACED)
"""The ipcache entry of a closed block."""
MAX_CLOSED: Final = 4096


class ClosedBlocks:
    """The closed blocks. Each method that changes them returns the affected blocks."""

    def __init__(self) -> None:
        self._blocks = PrefixMap[Prefix]()
        self._oldest_first: dict[Prefix, None] = {}
        self._networks: list[Prefix] | None = None
        self._excluded: list[Prefix] = []

    def __contains__(self, block: Prefix) -> bool:
        return block in self._oldest_first

    def contains(self, inner: Prefix) -> bool:
        """Return True if a prefix lies in a closed block."""
        return self._blocks.around(inner) is not None

    def close(self, block: Prefix) -> set[Prefix]:
        """Close a block that no node has."""
        if self.contains(block) or not self._is_in_pod_network(block):
            return set()
        self._blocks.put(block, block)
        self._oldest_first[block] = None
        return {block} | self._reopen([next(iter(self._oldest_first))] if len(self._blocks) > MAX_CLOSED else [])

    def reopen_overlapping(self, block: Prefix) -> set[Prefix]:
        """Open the blocks that overlap a node's block."""
        return self._reopen([*self._blocks.all_matches(block), *self._blocks.within(block)]) if self._blocks else set()

    def set_pools(self, pools: Iterable[Pool]) -> set[Prefix]:
        """Open the blocks that hosts outside the cluster may use."""
        self._networks, self._excluded = [], []
        for pool in pools:
            self._networks += map(prefix, pool.cidrs)
            self._excluded += map(prefix, pool.excluded)
        return self._reopen([block for block in self._oldest_first if not self._is_in_pod_network(block)])

    def _is_in_pod_network(self, block: Prefix) -> bool:
        is_in_pool = self._networks is None or any(each.holds(block) for each in self._networks)
        return is_in_pool and not any(each.holds(block) for each in self._excluded)

    def _reopen(self, blocks: list[Prefix]) -> set[Prefix]:
        for block in blocks:
            self._blocks.put(block, None)
            self._oldest_first.pop(block, None)
        return set(blocks)

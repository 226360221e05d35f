"""Tracks which remote node owns each block of pod addresses. No I/O.

After a block is reassigned, two nodes can list it for a while. The node with the newer record then
owns the block.
"""

from collections import Counter
from collections.abc import Iterator, Set

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from services.agent.base.address import HOST_BITS, Prefix
from services.agent.base.multimap import MultiMap
from services.agent.core.node.feed import blocks_of


class BlockOwners:
    """The owner of each address block, updated incrementally from the rows of nodes."""

    def __init__(self) -> None:
        self._holders = MultiMap[Prefix, NodeName]()
        self._lengths: Counter[int] = Counter()

    def holder(self, block: Prefix) -> NodeName | None:
        """Return the node that owns a block; None if the prefix is not a block."""
        return self._holders.newest(block)

    def around(self, prefix: Prefix) -> NodeName | None:
        """Return the node in whose block a prefix lies, if any."""
        for length in self._lengths:
            if length <= prefix.length:
                behind = HOST_BITS - length
                holder = self.holder(Prefix(prefix.address >> behind << behind, length))
                if holder is not None:
                    return holder
        return None

    def __iter__(self) -> Iterator[Prefix]:
        return iter(self._holders)

    def feed(self, name: NodeName, old: Node | None, new: Node | None) -> Set[Prefix]:
        """Apply a change of a node's row, and return its old and new blocks."""
        before, after = set(blocks_of(old)), set(blocks_of(new))
        for block in before - after:
            self._holders.remove(block, name)
            self._lengths -= Counter((block.length,))
        for block in after - before:
            self._holders.add(block, name)
            self._lengths[block.length] += 1
        return after | before

"""Tracks which remote node owns each block of pod addresses. No I/O.

A block can be granted again before its previous owner's row is removed. The newer row then wins.
"""

from collections import Counter
from collections.abc import Set

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from services.agent.address import HOST_BITS, Prefix
from services.agent.address import prefix as parse_prefix


class Blocks:
    """Blocks with their holders, kept up to date row by row."""

    def __init__(self) -> None:
        self._holders: dict[Prefix, list[NodeName]] = {}
        self._lengths: Counter[int] = Counter()

    def holder(self, block: Prefix) -> NodeName | None:
        """Return the node that has a block; None for what is no block."""
        holders = self._holders.get(block)
        return holders[-1] if holders else None

    def around(self, prefix: Prefix) -> NodeName | None:
        """Return the node in whose block a prefix lies, if any."""
        for length in self._lengths:
            if length <= prefix.length:
                behind = HOST_BITS - length
                holder = self.holder(Prefix(prefix.address >> behind << behind, length))
                if holder is not None:
                    return holder
        return None

    def feed(self, name: NodeName, old: Node | None, new: Node | None) -> Set[Prefix]:
        """Take a change of a node's row; return the blocks that it had or has."""
        before, after = _blocks(old), _blocks(new)
        for block in before - after:
            self._holders[block].remove(name)
            if not self._holders[block]:
                del self._holders[block]
                self._lengths -= Counter((block.length,))
        for block in after - before:
            if block not in self._holders:
                self._holders[block] = []
                self._lengths[block.length] += 1
            self._holders[block].append(name)
        return before | after


def _blocks(row: Node | None) -> set[Prefix]:
    return {parse_prefix(cidr) for cidr in row.pod_cidrs} if row else set()

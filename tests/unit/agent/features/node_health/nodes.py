"""Builds records of dual-stack nodes for the health probe tests."""

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node


def node(number: int) -> Node:
    """Return the row of ``n<number>``."""
    high, low = divmod(number, 256)
    blocks = (f"10.{high}.{low}.0/24", f"fd00:{number:x}::/64")
    return Node(NodeName(f"n{number}"), f"172.16.{high}.{low}", f"fc00::{number:x}", pod_cidrs=blocks)


def table(size: int) -> dict[NodeName, Node]:
    """Return the rows of ``n1`` to ``n<size>``."""
    return {row.name: row for row in map(node, range(1, size + 1))}

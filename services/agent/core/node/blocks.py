"""Parses each node's pod CIDRs (address blocks) once, so that the agent's subsystems share the
parsed objects.
"""

from functools import lru_cache

from cilia.contracts.tables import Node
from services.agent.base.address import Prefix, prefix
from services.agent.core.node.feed import BATCH_SIZE


def blocks_of(row: Node | None) -> tuple[Prefix, ...]:
    """Return a node's blocks. The readers of one slice get the same objects, which saves memory."""
    return _parse(row.pod_cidrs) if row else ()


@lru_cache(maxsize=2 * BATCH_SIZE)
def _parse(cidrs: tuple[str, ...]) -> tuple[Prefix, ...]:
    return tuple(map(prefix, cidrs))

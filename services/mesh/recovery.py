"""Records the connected clusters as sources of imported state (docs/internals/recovery.md)."""

import asyncio
from collections.abc import Callable
from typing import Final

from cilia.contracts.principals import Role
from cilia.contracts.recovery import CLUSTER
from cilia.replica.barrier import Barrier
from cilia.replica.marks import Step
from services.mesh.cache import MeshCache

POLL_SECONDS: Final = 0.5


async def report_clusters(barrier: Barrier, cache: MeshCache, is_read: Callable[[str, int], bool]) -> None:
    """Keep the marks of the remote clusters current, on the leader.

    A cluster that is connected since before a recovery need not respond if its rows were written
    back from memory. The rows of a lost connection are deleted, so that cluster must be read.

    Args:
        is_read: Returns True if a cluster's complete export was stored in a history.
    """
    while True:
        marks, is_held = barrier.marks, barrier.is_recovering
        rewritten_at = marks.revision_of(Step.REWRITTEN, Role.MESH)
        connected = {CLUSTER + name for name in cache.remotes}
        for name, connection in list(cache.remotes.items()):
            if not is_held or connection.revision < rewritten_at or is_read(name, marks.history):
                await barrier.mark_read(marks.history, CLUSTER + name)
        for source in () if is_held else marks.sources:
            if source.startswith(CLUSTER) and source not in connected:
                await barrier.mark(marks.history, Step.RETIRED, source)
        await asyncio.sleep(POLL_SECONDS)

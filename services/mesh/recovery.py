"""Records the connected clusters as sources of imported state (docs/internals/recovery.md)."""

import asyncio
import logging
from typing import Final

from cilia.contracts.mesh_service import RemoteReport
from cilia.contracts.principals import Role
from cilia.contracts.recovery import CLUSTER
from cilia.store.replica.barrier import Barrier
from cilia.store.replica.marks import Step
from services.mesh.cache import MeshCache
from services.mesh.config import Config
from services.mesh.imports.follower import NO_HEARTBEAT
from services.mesh.imports.subsystem import Imports

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 0.5
REACHABLE_FACTOR: Final = 5
"""How much longer a reachable cluster is awaited, because it is probably recovering too."""


async def report_clusters(barrier: Barrier, cache: MeshCache, imports: Imports, config: Config) -> None:
    """Keep the marks of the remote clusters current, on the leader.

    A cluster that is connected since before a recovery need not respond if its rows were written
    back from memory. The rows of a lost connection are deleted, so that cluster must be read.
    """
    while True:
        marks, is_held = barrier.marks, barrier.is_recovering
        rewritten_at = marks.revision_of(Step.REWRITTEN, Role.MESH)
        connected = {CLUSTER + name for name in cache.remotes}
        for name, connection in list(cache.remotes.items()):
            if not is_held or connection.revision < rewritten_at or imports.is_synced(name, marks.history):
                await barrier.mark_read(marks.history, CLUSTER + name)
        if is_held and config.is_placed_freely:
            await _stop_waiting(barrier, imports, config.rebuild_wait_seconds)
        for source in () if is_held else marks.sources:
            if source.startswith(CLUSTER) and source not in connected:
                await barrier.mark(marks.history, Step.RETIRED, source)
        await asyncio.sleep(POLL_SECONDS)


async def _stop_waiting(barrier: Barrier, imports: Imports, wait_seconds: float) -> None:
    marks = barrier.marks
    for report in imports.reports():
        name = report.remote.membership.name
        if marks.is_before(Step.READ, CLUSTER + name) and can_continue_without(report, wait_seconds):
            log.warning("continuing the recovery without cluster %s; its pods are unknown until it responds", name)
            await barrier.mark_read(marks.history, CLUSTER + name)


def can_continue_without(report: RemoteReport, wait_seconds: float) -> bool:
    """Return True if a cluster is silent for too long, and etcd has none of its pods.

    Unknown pods get no access by label, and every deny rule applies to them. The pods of a backup
    are not safe, because their addresses may have other owners by now.
    """
    standing, counts = report.standing, report.counts
    factor = REACHABLE_FACTOR if standing.reason == NO_HEARTBEAT else 1
    return standing.silent_seconds >= factor * wait_seconds and not (counts.endpoints or counts.backends)

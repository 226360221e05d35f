"""Records the sources of policies that a recovery waits for (docs/internals/recovery.md).

Each watched directory is a source, and so are the policies that users applied directly. Only a
backup or the user can bring the latter back. An empty etcd must therefore not reach the nodes
before one of them has.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from cilia.contracts.ids import history_of
from cilia.contracts.origins import is_imported
from cilia.contracts.policies import PoliciesChanged, SyncPolicies
from cilia.contracts.recovery import APPLIED, DIRECTORY
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.errors import KvstoreError
from cilia.store.replica.barrier import Barrier, Recovering
from cilia.store.replica.marks import Step
from services.policy.changes.broken_files import broken_files_of
from services.policy.resolution.informer import PolicyInformer

log = logging.getLogger(__name__)

DELAY_SECONDS: Final = 0.25


async def report_applied(informer: PolicyInformer) -> None:
    """Keep the mark of the directly applied policies current, on the leader."""
    await informer.ready.wait()
    barrier = informer.mirror.barrier
    async with asyncio.TaskGroup() as group:
        group.create_task(_keep_mark_current(informer, barrier.changed, lambda: barrier.marks))
        group.create_task(_keep_mark_current(informer, informer.progressed, lambda: informer.ledger.newest))


async def _keep_mark_current(informer: PolicyInformer, changed: Broadcast, version: Callable[[], object]) -> None:
    while True:
        seen = version()
        try:
            await _update_mark(informer)
        except (KvstoreError, Unavailable) as error:
            log.info("failed to record whether any policies were applied directly, will retry: %s", error)
            seen = None
        await asyncio.sleep(DELAY_SECONDS)
        while version() == seen:
            await changed.wait()


async def _update_mark(informer: PolicyInformer) -> None:
    barrier = informer.mirror.barrier
    marks = barrier.marks
    if barrier.is_before(Step.REGISTERED):  # the watched directories are not all known yet
        return
    rows = (each.row for each in informer.stored.values())
    if any(not is_imported(row.author) and DIRECTORY + row.owner not in marks.sources for row in rows):
        await barrier.mark_read(marks.history, APPLIED)
    elif APPLIED in marks.sources and not barrier.is_recovering:
        await barrier.mark(marks.history, Step.RETIRED, APPLIED)


async def sync_source(
    barrier: Barrier, sync: Callable[[SyncPolicies], Awaitable[PoliciesChanged]], request: SyncPolicies
) -> PoliciesChanged:
    """Handle ``policy.sync``, and record that the directory has been read.

    A single sync does not make a directory a source, because nothing would repeat it. In a
    recovery, a sync with a broken file does not count, because that file's policies may be lost.
    """
    history, source = barrier.marks.history, DIRECTORY + request.owner
    if request.is_watching and not request.dry_run and _is_new(barrier, source):
        # The mark comes first, because policies without it count as applied directly.
        await sync(replace(request, dry_run=True))  # a refused request must leave no source
        await barrier.mark(history, Step.AWAITED, source)
    changed = await sync(request)
    if not request.dry_run and (request.is_watching or source in barrier.marks.sources):
        if history_of(changed.revision) != history:
            raise Recovering
        if not (broken_files_of(request) and barrier.is_recovering):
            await barrier.mark_read(history, source)
    return changed


def _is_new(barrier: Barrier, source: str) -> bool:
    was_skipped = barrier.is_recovering and barrier.marks.has(Step.RETIRED, source)
    return source not in barrier.marks.sources and not was_skipped

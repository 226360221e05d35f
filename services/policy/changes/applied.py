"""Records the policies that users applied directly as a source (docs/internals/recovery.md).

Only a backup or the user can bring those policies back. An empty etcd must therefore not reach the
nodes before one of them has.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from cilia.contracts.origins import is_imported
from cilia.contracts.recovery import APPLIED, DIRECTORY
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.errors import KvstoreError
from cilia.store.replica.marks import Step
from services.policy.resolution.informer import PolicyInformer

log = logging.getLogger(__name__)

DELAY_SECONDS: Final = 0.25


async def report_applied(informer: PolicyInformer) -> None:
    """Keep the mark of the source current, on the leader."""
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

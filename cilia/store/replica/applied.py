"""Records in etcd how many objects of each kind users have applied with ``cilia``.

Only a backup or the user can bring these objects back. The agents remember the counts, and after a
loss they get no updates until etcd has as many objects again (docs/internals/recovery.md).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from cilia.contracts.ids import history_of
from cilia.contracts.recovery import source_of
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import KvstoreError
from cilia.store.replica.barrier import Barrier
from cilia.store.replica.informer import BaseInformer
from cilia.store.replica.marks import Step

log = logging.getLogger(__name__)

DELAY_SECONDS: Final = 0.25
RETRY_SECONDS: Final = 1.0
CountApplied = Callable[[], Awaitable[Mapping[str, int]]]
"""Returns the number of a component's applied objects, for each kind that has any."""


async def report_applied(informer: BaseInformer, barrier: Barrier, count: CountApplied, source: str) -> None:
    """Keep a component's counts current, on its leader, until cancelled.

    Args:
        source: The component's one source that release 0.4 awaits. It gets a mark of its own,
            because that release reads no counts.
    """
    await informer.ready.wait()
    while True:
        await barrier.wait_for(Step.REGISTERED)  # until then, the other sources are not all known
        revision, marks = informer.revision, barrier.marks
        try:
            await _record(barrier, history_of(revision), await count(), source)
        except (KvstoreError, Unavailable) as error:
            log.info("failed to record the number of applied objects, will retry: %s", error)
            await asyncio.sleep(RETRY_SECONDS)
            continue
        await asyncio.sleep(DELAY_SECONDS)
        if barrier.marks is marks:
            await informer.reach(revision + 1)


async def _record(barrier: Barrier, history: int, counts: Mapping[str, int], source: str) -> None:
    await barrier.mark_counts(history, counts)
    if source in map(source_of, counts):
        await barrier.mark_read(history, source)
    elif source in barrier.marks.sources and not barrier.is_recovering:
        await barrier.mark(history, Step.RETIRED, source)

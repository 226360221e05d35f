"""Lists and watches the state that one remote cluster shares, and reconnects after a failure.

Each attempt opens a new connection, so that only this module's backoff delays a retry. A watch
resumes only if the remote etcd still has the last events received. Otherwise, everything is listed
again.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import count, groupby
from typing import Final, TypeAlias

from cilia.contracts.keys import ExportKeys
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.errors import Failure, Unavailable
from cilia.store.kvstore import Batch, Compacted, Etcd, Event, KvstoreRefused, NotAuthorised, Record, Restored
from services.mesh.imports.bounds import ImportBounds, sanitise
from services.mesh.imports.locator import Locator
from services.mesh.imports.metrics import Counters
from services.mesh.imports.quota import ROW_BYTES, TokenBucket, memory_cost
from services.mesh.imports.sync_buffer import ExportTooLarge, Step, SyncBuffer
from services.mesh.imports.time_slicer import TimeSlicer

log = logging.getLogger(__name__)

FIRST_BACKOFF_SECONDS: Final = 0.1
MAX_BACKOFF_SECONDS: Final = 10.0
STEADY_SECONDS: Final = 30.0
"""Time that a connection must last before the reconnection backoff is reset."""
FIRST_PAGE: Final = 5000
MIN_PAGE: Final = 100
QUICK_SECONDS: Final = 1.0
"""A cluster that takes longer than this for one page permanently moves to ``slow_lists``."""
MAX_TIMEOUT_FACTOR: Final = 16
NO_HEARTBEAT: Final = "the cluster is reachable, but its mesh component has not marked its exported state as complete"
Page: TypeAlias = tuple[list[Record], int]


class Inbox:
    """A FIFO queue of updates, limited by their estimated memory."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._steps: deque[Step] = deque()
        self._held_bytes = 0
        self.wakeup = Wakeup()

    def __bool__(self) -> bool:
        return bool(self._steps)

    def put(self, step: Step) -> None:
        """Queue an update. A full snapshot replaces all earlier updates.

        Raises:
            Overflow: The queue is full. The update is lost, so the next must be a full snapshot.
        """
        if step.is_whole:
            self.clear()
        if self._held_bytes + step.held_bytes > self._max_bytes:
            raise ExportTooLarge(self._max_bytes)
        self._steps.append(step)
        self._held_bytes += step.held_bytes
        self.wakeup.set()

    def clear(self) -> None:
        """Discard all queued updates."""
        self._steps.clear()
        self._held_bytes = 0

    def take(self, max_rows: int, max_bytes: int) -> Step:
        """Dequeue and merge as many updates as fit into one transaction. An update is never
        split.
        """
        taken = Step()
        while self._steps and not taken.is_whole:
            step = self._steps[0]
            fits = len(taken.rows) + len(step.rows) <= max_rows and taken.held_bytes + step.held_bytes <= max_bytes
            if taken.rows and not fits:
                break
            self._held_bytes -= self._steps.popleft().held_bytes
            if not taken.rows:
                taken = step
            else:
                for key, value in step.rows.items():
                    taken.add(key, value)
        return taken


@dataclass(slots=True)
class WatchStatus:
    """The follower's observations, from which the timers derive the cluster's status."""

    has_pulsed: bool = False
    contradiction: str = ""
    trouble: str = ""
    """The reason to report if no pulses arrive."""
    wholes: int = 0
    """The number of full snapshots that were put into the inbox."""


@dataclass(slots=True)
class _Cursor:
    """A position in the remote etcd, with the recent events that show whether it was restored."""

    cluster_id: int
    revision: int
    proof: SyncBuffer
    pulse: Record | None = None
    newest: Event | None = None


@dataclass(slots=True, kw_only=True)
class ExportWatcher:
    """Reads one remote cluster's export.

    Attributes:
        lists: Limits the concurrent page reads of all followers.
        slow_lists: Replaces ``lists`` after a slow read, so that slow clusters delay no others.
        max_bytes: Maximum estimated memory of the export.
        allowance: Limits the rate of reads, including rows that change nothing.
    """

    bounds: ImportBounds
    locator: Locator
    inbox: Inbox
    news: WatchStatus
    lists: asyncio.Semaphore
    slow_lists: asyncio.Semaphore
    turns: TimeSlicer
    counters: Counters
    max_bytes: int
    allowance: TokenBucket
    _cursor: _Cursor | None = None
    _page: int = FIRST_PAGE
    _timeout_factor: int = 1
    _keys: ExportKeys = field(init=False)

    def __post_init__(self) -> None:
        self._keys = ExportKeys(self.bounds.membership.name)

    def start_over(self) -> None:
        """Discard the position and the queued updates, so that the export is listed again."""
        self._cursor = None
        self.inbox.clear()

    async def run(self) -> None:
        """Watch the export until cancelled, and reconnect after any error."""
        backoff, clock = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS), asyncio.get_running_loop().time
        for attempt in count():
            began = clock()
            try:
                async with self.locator.connect(attempt) as etcd:
                    await self._list_and_watch(etcd)
            except Exception as error:  # untrusted responses must not crash the component
                self._record_failure(error)
            if clock() - began > STEADY_SECONDS:
                backoff.reset()
            await backoff.sleep()

    def _record_failure(self, error: Exception) -> None:
        self.counters.failures += 1
        if isinstance(error, Restored) or not isinstance(error, Unavailable | NotAuthorised):
            self._cursor = None  # resuming at this position would fail again
        if isinstance(error, ExportTooLarge):
            trouble = str(error)
        elif isinstance(error, NotAuthorised):
            trouble = "the remote cluster denies access; run 'cilia mesh connect' there to connect it to this cluster"
        else:
            trouble = f"failed to read its exported state: {sanitise(getattr(error, 'reason', error))}"
        if trouble != self.news.trouble:
            bug = None if isinstance(error, Failure) else error
            log.warning("cluster %s: %s", self.bounds.membership.name, trouble, exc_info=bug)
        self.news.trouble = trouble

    async def _list_and_watch(self, etcd: Etcd) -> None:
        _, cluster_id = await etcd.status()
        if self._cursor is not None and not await self._has_same_history(etcd, self._cursor, cluster_id):
            self._cursor = None
        cursor = self._cursor = self._cursor or await self._list(etcd, cluster_id)
        timeout_factor = self._timeout_factor
        async with aclosing(etcd.watch_once(self._keys.root, cursor.revision + 1, timeout_factor)) as batches:
            await anext(batches)
            # If this watch delivers nothing, the link may be slow, so the next one waits longer.
            self._timeout_factor = min(2 * timeout_factor, MAX_TIMEOUT_FACTOR)
            if not await self._has_same_history(etcd, cursor, cluster_id):  # the server may have changed meanwhile
                raise Restored(cursor.revision, "a different etcd cluster responded")
            self.news.trouble = NO_HEARTBEAT
            async for batch in batches:
                self._timeout_factor = 1 if batch.events else self._timeout_factor
                await self._check_gateways(event.record for event in batch.events)
                await self.turns.run_job(self._apply_batch(cursor, batch))
                await self._throttle(event.record for event in batch.events)
                if self._cursor is not cursor:
                    return

    async def _check_gateways(self, records: Iterable[Record]) -> None:
        if values := [each.value for each in records if each.key == self._keys.gateways]:
            await self.locator.receive(values[-1])
        self.locator.check_generation()

    async def _has_same_history(self, etcd: Etcd, cursor: _Cursor, cluster_id: int) -> bool:
        """Return True if the remote etcd still has the history that led to the cursor.

        The keys are read at the cursor's revision. Their current values would not reveal a restore,
        because the pulse is constantly rewritten.
        """
        checkpoints = {self._keys.pulse: cursor.pulse}
        if cursor.newest is not None:
            checkpoints[cursor.newest.key] = None if cursor.newest.removed else cursor.newest.record
        try:
            found = {key: await etcd.get(key, revision=cursor.revision) for key in checkpoints}
        except (Compacted, KvstoreRefused):  # the revision was compacted, or is in the future
            return False
        return cluster_id == cursor.cluster_id and found == checkpoints

    async def _list(self, etcd: Etcd, cluster_id: int) -> _Cursor:
        self.counters.lists += 1
        cursor = _Cursor(cluster_id, 0, SyncBuffer(self.bounds, self.max_bytes))
        page, self._page = self._page, max(MIN_PAGE, self._page // 2)  # if it fails, the link may be slow
        async with aclosing(etcd.pages(self._keys.root, page=page)) as pages:
            while (found := await self._read_page(pages)) is not None:
                records, cursor.revision = found
                await self._check_gateways(records)
                await self.turns.run_job(self._apply_page(cursor, records))
                await self._throttle(records)
        self._page, self.news.contradiction = page, cursor.proof.contradiction
        return cursor

    async def _read_page(self, pages: AsyncIterator[Page]) -> Page | None:
        clock = asyncio.get_running_loop().time
        async with self.lists:
            began = clock()
            try:
                return await anext(pages, None)
            finally:
                if clock() - began > QUICK_SECONDS:
                    self.lists = self.slow_lists

    def _apply_page(self, cursor: _Cursor, records: Iterable[Record]) -> Steps[None]:
        for record in records:
            self._record_event(cursor, Event(record, removed=False), is_listed=True)
            yield

    def _apply_batch(self, cursor: _Cursor, batch: Batch) -> Steps[None]:
        for _, events in groupby(batch.events, key=lambda event: event.revision):
            for event in events:
                self._record_event(cursor, event)
                yield
            if self._cursor is not cursor:
                return
            self._enqueue(*cursor.proof.end_revision())
        cursor.revision = batch.revision
        self.news.contradiction = cursor.proof.contradiction

    async def _throttle(self, records: Iterable[Record]) -> None:
        waited = await self.allowance.spend(ROW_BYTES + sum(memory_cost(each.key, each.value) for each in records))
        self.counters.throttled_seconds += waited

    def _enqueue(self, step: Step | None, has_pulsed: bool) -> None:
        if step is not None:
            self.inbox.put(step)
            self.news.wholes += step.is_whole
        self.news.has_pulsed |= has_pulsed

    def _record_event(self, cursor: _Cursor, event: Event, *, is_listed: bool = False) -> None:
        if event.key == self._keys.pulse:
            cursor.pulse = None if event.removed else event.record
        if cursor.newest is None or cursor.newest.revision <= event.revision:
            cursor.newest = event
        value = None if event.removed else event.record.value
        cursor.proof.add(event.key.removeprefix(self._keys.root), value, is_listed=is_listed)

"""Lists and watches one remote cluster's export, and resumes after a disconnection.

Each attempt opens a new connection, so that only this module's backoff applies. A watch resumes
only if the remote etcd still has the last events received. Otherwise the export is listed again.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import dataclass, field
from itertools import count, groupby
from typing import Final, TypeAlias

from cilia.concurrency.backoff import Backoff
from cilia.concurrency.pace import Steps
from cilia.contracts.keys import ExportKeys
from cilia.errors import Failure, Unavailable
from cilia.kvstore import Batch, Compacted, Etcd, Event, KvstoreRefused, NotAuthorised, Record, Restored
from services.mesh.imports.bounds import Bounds, shown
from services.mesh.imports.inbox import Inbox
from services.mesh.imports.metrics import Counters
from services.mesh.imports.proof import Overflow, Proof, Step
from services.mesh.imports.quota import ROW_BYTES, Allowance, weight
from services.mesh.imports.turns import Turns

log = logging.getLogger(__name__)

FIRST_PAUSE_SECONDS: Final = 0.1
MAX_PAUSE_SECONDS: Final = 10.0
STEADY_SECONDS: Final = 30.0
"""Time that a connection must have lasted for the pauses to begin anew."""
FIRST_PAGE: Final = 5000
MIN_PAGE: Final = 100
QUICK_SECONDS: Final = 1.0
"""Time of a page beyond which a cluster takes its turns among the slow ones, for good."""
MAX_TIMEOUT_FACTOR: Final = 16
NO_PULSE: Final = "it is reachable, but its mesh component has not marked its export as complete"
Page: TypeAlias = tuple[list[Record], int]
Dial: TypeAlias = Callable[[int], AbstractAsyncContextManager[Etcd]]
"""Connects to a remote cluster; the attempt's number chooses among its endpoints."""


@dataclass(slots=True)
class News:
    """Findings of a follower, for the timers."""

    has_pulsed: bool = False
    contradiction: str = ""
    trouble: str = ""
    """Reason to give if there are no pulses."""
    wholes: int = 0
    """Whole steps that were put into the inbox."""


@dataclass(slots=True)
class _Cursor:
    """Place in the history of an etcd, and what it must know there if it is still the same."""

    cluster_id: int
    revision: int
    proof: Proof
    pulse: Record | None = None
    newest: Event | None = None


@dataclass(slots=True, kw_only=True)
class Follower:
    """Reader of one export.

    Attributes:
        lists: Turns of all followers at reading a page of a list.
        slow_lists: The same for those that have once been slow, so that they hold up no others.
        most_bytes: Weight of the largest export that is read.
        allowance: Weight that may be read, also of rows that change nothing.
    """

    bounds: Bounds
    dial: Dial
    inbox: Inbox
    news: News
    lists: asyncio.Semaphore
    slow_lists: asyncio.Semaphore
    turns: Turns
    counters: Counters
    most_bytes: int
    allowance: Allowance
    _cursor: _Cursor | None = None
    _page: int = FIRST_PAGE
    _patience: int = 1
    _keys: ExportKeys = field(init=False)

    def __post_init__(self) -> None:
        self._keys = ExportKeys(self.bounds.membership.name)

    def start_over(self) -> None:
        """Have the next step be a whole one: what came before is lost."""
        self._cursor = None
        self.inbox.clear()

    async def run(self) -> None:
        """Follow until cancelled, whatever the remote cluster does."""
        backoff, clock = Backoff(FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS), asyncio.get_running_loop().time
        for attempt in count():
            began = clock()
            try:
                async with self.dial(attempt) as etcd:
                    await self._follow(etcd)
            except Exception as error:  # a stranger's answers may be anything, and must not end the service
                self._fail(error)
            if clock() - began > STEADY_SECONDS:
                backoff.reset()
            await backoff.pause()

    def _fail(self, error: Exception) -> None:
        self.counters.failures += 1
        if isinstance(error, Restored) or not isinstance(error, Unavailable | NotAuthorised):
            self._cursor = None  # to go on there would end likewise
        if isinstance(error, Overflow):
            trouble = str(error)
        elif isinstance(error, NotAuthorised):
            trouble = "it denies access to its export; connect it to this cluster"
        else:
            trouble = f"failed to read its export: {shown(getattr(error, 'reason', error))}"
        if trouble != self.news.trouble:
            bug = None if isinstance(error, Failure) else error
            log.warning("cluster %s: %s", self.bounds.membership.name, trouble, exc_info=bug)
        self.news.trouble = trouble

    async def _follow(self, etcd: Etcd) -> None:
        _, cluster_id = await etcd.status()
        if self._cursor is not None and not await self._is_known(etcd, self._cursor, cluster_id):
            self._cursor = None
        cursor = self._cursor = self._cursor or await self._list(etcd, cluster_id)
        patience = self._patience
        async with aclosing(etcd.watch_once(self._keys.root, cursor.revision + 1, patience)) as batches:
            await anext(batches)
            self._patience = min(2 * patience, MAX_TIMEOUT_FACTOR)  # if it brings nothing, the link may be slow
            if not await self._is_known(etcd, cursor, cluster_id):  # another may answer since we looked
                raise Restored(cursor.revision, "a different etcd cluster responded")
            self.news.trouble = NO_PULSE
            async for batch in batches:
                self._patience = 1 if batch.events else self._patience
                await self.turns.do(self._take_batch(cursor, batch))
                await self._pay(event.record for event in batch.events)
                if self._cursor is not cursor:
                    return

    async def _is_known(self, etcd: Etcd, cursor: _Cursor, cluster_id: int) -> bool:
        """Tell whether an etcd has the history that led to the cursor.

        Its keys as they are now would not show it: the pulse is written again in any history.
        """
        witnesses = {self._keys.pulse: cursor.pulse}
        if cursor.newest is not None:
            witnesses[cursor.newest.key] = None if cursor.newest.removed else cursor.newest.record
        try:
            found = {key: await etcd.get(key, revision=cursor.revision) for key in witnesses}
        except (Compacted, KvstoreRefused):  # the revision is no more, or not yet
            return False
        return cluster_id == cursor.cluster_id and found == witnesses

    async def _list(self, etcd: Etcd, cluster_id: int) -> _Cursor:
        self.counters.lists += 1
        cursor = _Cursor(cluster_id, 0, Proof(self.bounds, self.most_bytes))
        page, self._page = self._page, max(MIN_PAGE, self._page // 2)  # if it fails, the link may be slow
        async with aclosing(etcd.pages(self._keys.root, page=page)) as pages:
            while (found := await self._in_turn(pages)) is not None:
                records, cursor.revision = found
                await self.turns.do(self._take_page(cursor, records))
                await self._pay(records)
        self._page, self.news.contradiction = page, cursor.proof.contradiction
        return cursor

    async def _in_turn(self, pages: AsyncIterator[Page]) -> Page | None:
        clock = asyncio.get_running_loop().time
        async with self.lists:
            began = clock()
            try:
                return await anext(pages, None)
            finally:
                if clock() - began > QUICK_SECONDS:
                    self.lists = self.slow_lists

    def _take_page(self, cursor: _Cursor, records: Iterable[Record]) -> Steps[None]:
        for record in records:
            self._note(cursor, Event(record, removed=False), is_listed=True)
            yield

    def _take_batch(self, cursor: _Cursor, batch: Batch) -> Steps[None]:
        for _, events in groupby(batch.events, key=lambda event: event.revision):
            for event in events:
                self._note(cursor, event)
                yield
            if self._cursor is not cursor:
                return
            self._hand_over(*cursor.proof.end_revision())
        cursor.revision = batch.revision
        self.news.contradiction = cursor.proof.contradiction

    async def _pay(self, records: Iterable[Record]) -> None:
        waited = await self.allowance.spend(ROW_BYTES + sum(weight(each.key, each.value) for each in records))
        self.counters.throttled_seconds += waited

    def _hand_over(self, step: Step | None, has_pulsed: bool) -> None:
        if step is not None:
            self.inbox.put(step)
            self.news.wholes += step.is_whole
        self.news.has_pulsed |= has_pulsed

    def _note(self, cursor: _Cursor, event: Event, *, is_listed: bool = False) -> None:
        if event.key == self._keys.pulse:
            cursor.pulse = None if event.removed else event.record
        if cursor.newest is None or cursor.newest.revision <= event.revision:
            cursor.newest = event
        value = None if event.removed else event.record.value
        cursor.proof.add(event.key.removeprefix(self._keys.root), value, is_listed=is_listed)

"""Watches etcd, and applies each change to a component's cache and to the tables it publishes.

No other task writes the cache or the tables. Changes are applied in revision order. Every table
advances to the new revision, even if none of its rows changed.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, ClassVar, Final

from cilia.contracts.ids import Revision
from cilia.runtime.concurrency.notify import Broadcast, finishes_within
from cilia.runtime.concurrency.time_slice import Steps, drain, run_sliced, run_sync
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Changes, Reset
from cilia.store.replica.cache import Cache, ReplaceableCache, RowChange
from cilia.store.replica.live_rows import LiveRows
from cilia.store.replica.mirror import Mirror
from cilia.store.replica.unreadable import Unreadable
from cilia.table.publisher import TablePublisher
from cilia.table.reload import Reload

EVENTS_PER_BATCH: Final = 100


@dataclass(kw_only=True, eq=False)
class BaseInformer(ABC):
    """Applies a snapshot of etcd and then each change, and lets other tasks wait for a revision.

    A new snapshot follows after etcd was compacted or restored. Use :class:`Informer` if each key
    can be turned into rows separately. Subclass this class if several keys are computed together.
    """

    subject: ClassVar[str] = "etcd"
    """The component that is reported as unavailable after a wait of ``reach_seconds``."""
    reach_seconds: ClassVar[float] = 30.0
    ready: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the initial load from etcd is complete."""
    progressed: Broadcast = field(default_factory=Broadcast)
    """Notified whenever revisions have been applied."""
    revision: Revision = field(default=Revision(0), init=False)
    """The etcd revision up to which all changes are applied."""

    @abstractmethod
    def _watch(self) -> AsyncIterator[Reset | Changes]:
        """Open the stream of snapshots and changes."""

    @abstractmethod
    async def _apply(self, step: Reset | Changes) -> None:
        """Apply one snapshot, or one batch of changes."""

    async def run(self) -> None:
        """Watch etcd until cancelled."""
        async for step in self._watch():
            await self._apply(step)
            self.revision = Revision(step.revision)
            self.ready.set()
            self.progressed.notify()

    async def reach(self, revision: int) -> None:
        """Wait until ``revision`` is applied. The caller must set a timeout."""
        await self.progressed.wait_until(lambda: self.revision >= revision)

    async def reach_in_time(self, revision: int) -> None:
        """Wait until ``revision`` is applied, and raise Unavailable after ``reach_seconds``."""
        if not await finishes_within(self.reach_seconds, self.reach(revision)) and self.revision < revision:
            raise Unavailable(self.subject, f"this replica has not processed etcd revision {revision} yet")


@dataclass(eq=False)
class Informer(BaseInformer):
    """Applies etcd's changes to a cache, and commits the resulting rows to the tables."""

    mirror: Mirror
    prefixes: Sequence[str]
    """The etcd key prefixes to watch for the cache."""
    cache: Cache
    publishers: Sequence[TablePublisher[Any, Any]]
    live_rows: LiveRows | None = None
    """The watched keys that describe live state, and are rewritten after an etcd restore."""
    unreadable: Unreadable = field(default_factory=Unreadable)

    def _watch(self) -> AsyncIterator[Reset | Changes]:
        return self.mirror.follow(self.prefixes, self.live_rows)

    async def _apply(self, step: Reset | Changes) -> None:
        await run_sliced(self._apply_step(step))

    def take(self, step: Reset | Changes) -> None:
        """Apply a step to the cache and all tables, without yielding to the event loop."""
        run_sync(self._apply_step(step))

    def _apply_step(self, step: Reset | Changes) -> Steps[None]:
        """Apply a step. After the initial load, the cache is consistent at every yield."""
        if isinstance(step, Changes):
            for part in _split_step(step):
                self._commit_tables(part)
                yield
        elif not self.ready.is_set():
            yield from self._install((yield from self._load(self.cache, step)), step)
        elif isinstance(self.cache, ReplaceableCache):
            loaded = self.cache.blank()
            reloads = yield from self._load(loaded, step)
            freeing = self.cache.adopt(loaded)
            yield from self._install(reloads, step)
            yield from freeing
        else:
            yield from self._install(run_sync(self._load(self.cache, step)), step)

    def _commit_tables(self, step: Changes) -> None:
        rows: dict[str, dict[Any, Any]] = {publisher.name: {} for publisher in self.publishers}
        for change in apply_events(self.cache, step, self.unreadable):
            rows[change.table.name][change.key] = change.row
        for publisher in self.publishers:
            commit_step(publisher, rows[publisher.name], step, self.mirror.epoch)

    def _load(self, cache: Cache, step: Reset) -> Steps[list[Reload[Any, Any]]]:
        reloads = {publisher.name: Reload(publisher.changelog.table) for publisher in self.publishers}
        for changes in _apply_each_event(cache, step, self.unreadable):
            for change in changes:
                reloads[change.table.name].set(change.key, change.row)
            yield
        for publisher in self.publishers:
            yield from reloads[publisher.name].compare(publisher.changelog.rows)
        return list(reloads.values())

    def _install(self, reloads: Sequence[Reload[Any, Any]], step: Reset) -> Steps[None]:
        return install_tables(self.publishers, reloads, step.revision, self.mirror.epoch)


def install_tables(
    publishers: Sequence[TablePublisher[Any, Any]], reloads: Sequence[Reload[Any, Any]], revision: int, epoch: int
) -> Steps[None]:
    """Reset all tables in the first step, and then free their old rows."""
    for publisher, reload in zip(publishers, reloads, strict=True):
        publisher.reset(reload, revision, epoch)
    for reload in reloads:
        yield from drain(reload.shards)


def _split_step(step: Changes) -> Iterator[Changes]:
    """Divide a large step, but never within a revision."""
    previous, first, events = step.previous, 0, step.events
    for index in range(EVENTS_PER_BATCH, len(events)):
        revision = events[index - 1].revision
        if index - first >= EVENTS_PER_BATCH and events[index].revision != revision:
            yield Changes(previous, revision, events[first:index])
            previous, first = revision, index
    yield Changes(previous, step.revision, events[first:]) if first else step


def apply_events(cache: Cache, step: Reset | Changes, unreadable: Unreadable) -> list[RowChange[Any, Any]]:
    """Apply a step to the cache, and return the resulting row changes in order."""
    return [change for changes in _apply_each_event(cache, step, unreadable) for change in changes]


def _apply_each_event(
    cache: Cache, step: Reset | Changes, unreadable: Unreadable
) -> Iterator[Iterable[RowChange[Any, Any]]]:
    if isinstance(step, Reset):
        cache.clear()
        unreadable.clear()
    for event in step.events:
        key, record = event.key, event.record
        if event.removed:
            yield unreadable.guard(key, partial(cache.delete, key), ())
        else:
            yield unreadable.guard(key, partial(cache.put, key, record.value, Revision(record.mod_revision)), ())


def commit_step(publisher: TablePublisher[Any, Any], rows: dict[Any, Any], step: Reset | Changes, epoch: int) -> None:
    """Commit the changed rows to a table, or all rows after a reset. None marks a deleted row."""
    upserts = {key: row for key, row in rows.items() if row is not None}
    match step:
        case Reset(revision):
            publisher.reset(upserts, revision, epoch)
        case Changes(revision=revision):
            publisher.commit(revision, upserts, [key for key, row in rows.items() if row is None])

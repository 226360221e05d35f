"""The loop that watches etcd, and is the only writer of a component's cache and tables.

Changes are applied in revision order. Each step commits to every table, even an unchanged one, so
that all tables advance their sequence.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from cilia.contracts.ids import Revision
from cilia.kvstore import Changes, Record, Reset
from cilia.owner.cache import Cache, RowChange
from cilia.owner.mirror import Mirror
from cilia.owner.survivors import Survivors
from cilia.owner.unreadable import Unreadable
from cilia.table.publisher import TablePublisher


@dataclass(frozen=True, slots=True)
class Informer:
    """Feeds a cache, and from it the tables."""

    mirror: Mirror
    prefixes: Sequence[str]
    """Prefixes of the keys that the cache wants."""
    cache: Cache
    publishers: Sequence[TablePublisher[Any, Any]]
    survivors: Survivors | None = None
    """Those of these keys that exist by themselves."""
    unreadable: Unreadable = field(default_factory=Unreadable)
    ready: asyncio.Event = field(default_factory=asyncio.Event)
    """Set once the whole state is here."""

    async def run(self) -> None:
        """Follow etcd until cancelled."""
        async for step in self.mirror.follow(self.prefixes, self.survivors):
            self.take(step)
            self.ready.set()

    def take(self, step: Reset | Changes) -> None:
        """Fold a step in and commit it to every table."""
        rows: dict[str, dict[Any, Any]] = {publisher.name: {} for publisher in self.publishers}
        for change in fold(self.cache, step, self.unreadable):
            rows[change.table.name][change.key] = change.row
        for publisher in self.publishers:
            commit_step(publisher, rows[publisher.name], step, self.mirror.epoch)


def fold(cache: Cache, step: Reset | Changes, unreadable: Unreadable) -> list[RowChange[Any, Any]]:
    """Fold a step into the cache; return the changes of tables that it means, in order."""
    changes: list[RowChange[Any, Any]] = []

    def put(record: Record) -> None:
        revision = Revision(record.mod_revision)
        changes.extend(unreadable.guard(record.key, lambda: cache.put(record.key, record.value, revision), ()))

    match step:
        case Reset(records=records):
            cache.clear()
            unreadable.clear()
            for record in records:
                put(record)
        case Changes(events=events):
            for event in events:
                if event.removed:
                    changes += unreadable.guard(event.key, partial(cache.delete, event.key), ())
                else:
                    put(event.record)
    return changes


def commit_step(publisher: TablePublisher[Any, Any], rows: dict[Any, Any], step: Reset | Changes, epoch: int) -> None:
    """Hand a table the rows that a step changed, or all after a reset; None: it went."""
    upserts = {key: row for key, row in rows.items() if row is not None}
    match step:
        case Reset(revision):
            publisher.reset(upserts, revision, epoch)
        case Changes(revision=revision):
            publisher.commit(revision, upserts, [key for key, row in rows.items() if row is None])

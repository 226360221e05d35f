"""Caches Cilia's own records, such as nodes and endpoints, under their Kubernetes names.

Each record can then be compared with the corresponding Kubernetes object.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

from cilia.bus import Bus
from cilia.contracts.tables import Table
from cilia.runtime.concurrency.split_dict import SplitDict
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.table.shard import Change
from cilia.table.subscriber import ALL, TableSubscriber
from services.kubernetes.api.store import Store

K = TypeVar("K")
V = TypeVar("V")


class TableStore(Store[V], Generic[K, V]):
    """A store that mirrors a table. The supervisor must run :meth:`run`.

    Args:
        key_of: Returns a row's key in the store, or an empty string to skip the row. If several
            rows have the same key, the latest wins.
    """

    def __init__(self, bus: Bus, table: Table[K, V], key_of: Callable[[K, V], str]) -> None:
        super().__init__()
        self.complete = asyncio.Event()
        """Set once the complete table has been received."""
        self._subscriber = TableSubscriber(bus, table, ALL)
        self._key_of = key_of
        self._keys = SplitDict[K, str]()
        self._rows = SplitDict[str, tuple[tuple[K, V], ...]]()

    def rows_in(self, shard: str) -> Iterable[V]:
        """Return the rows of one of the table's shards."""
        return self._subscriber.rows(shard).values()

    async def run(self) -> None:
        """Mirror the table until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._subscriber.run())
            await self._subscriber.wait_complete()
            await self.apply_changes(self._subscriber.take_changes())
            self.complete.set()
            async for changes in self._subscriber.changes():
                await self.apply_changes(changes)

    async def apply_changes(self, changes: Iterable[Change[K, V]]) -> None:
        """Apply changes of the table."""
        time_slice = TimeSlice()
        for change in changes:
            for own, row in (*change.upserts.items(), *((each, None) for each in change.removes)):
                self._apply_row(own, row)
                await time_slice.maybe_yield()

    def _apply_row(self, own: K, row: V | None) -> None:
        before, after = self._keys.take(own) or "", "" if row is None else self._key_of(own, row)
        for key in {before, after} - {""}:
            rows = tuple(each for each in self._rows.take(key) or () if each[0] != own)
            if row is not None and key == after:
                rows, self._keys[own] = (*rows, (own, row)), key
            if rows:
                self._rows[key] = rows
            self.put(key, rows[-1][1] if rows else None)

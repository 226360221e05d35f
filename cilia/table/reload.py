"""Prepares the replacement of all records in a table that a component publishes on NATS.

Rebuilding a large table in one go would block the event loop. This module therefore collects the
new records and compares them with the old records in small steps. The publisher can then swap in
the new records quickly. The module does no I/O.
"""

from collections.abc import Mapping
from typing import Final, Generic, TypeVar

from cilia.contracts.tables import Table
from cilia.runtime.concurrency.time_slice import Steps

K = TypeVar("K")
V = TypeVar("V")

MAX_DIFFERENCES: Final = 4096
"""Number of changed rows above which subscribers get a snapshot instead of deltas."""


class Reload(Generic[K, V]):
    """The rows for :meth:`~.changelog.Changelog.reset`.

    Attributes:
        shards: The new rows. The reset exchanges them for the old rows, which the caller frees.
        differences: Changes against the old rows; None if they are unknown or too many.
    """

    def __init__(self, table: Table[K, V]) -> None:
        self._shard_of = table.shard
        self.shards: dict[str, dict[K, V]] = {}
        self.differences: dict[K, V | None] | None = None

    def set(self, key: K, row: V | None) -> None:
        """Set a row; None removes it."""
        shard = self._shard_of(key)
        rows = self.shards.setdefault(shard, {})
        if row is not None:
            rows[key] = row
            return
        rows.pop(key, None)
        if not rows:
            del self.shards[shard]

    def prepare(self, rows: Mapping[K, V | None], old: Mapping[str, Mapping[K, V]]) -> Steps[None]:
        """Set all rows, and compare them with the old ones."""
        for key, row in rows.items():
            self.set(key, row)
            yield
        yield from self.compare(old)

    def compare(self, old: Mapping[str, Mapping[K, V]]) -> Steps[None]:
        """Find the differences against the old rows, which must not change until the reset."""
        found: dict[K, V | None] = {}
        for shard in {**self.shards, **old}:
            before, after = old.get(shard, {}), self.shards.get(shard, {})
            if before != after:
                found.update((key, row) for key, row in after.items() if before.get(key) != row)
                found.update((key, None) for key in before if key not in after)
            if len(found) > MAX_DIFFERENCES:
                return
            yield
        self.differences = found

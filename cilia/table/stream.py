"""Receives a large table over NATS without keeping a copy of it, to save memory.

The caller gets each change, and stores the data in its own structures. A snapshot of the table
stays compressed until the caller decodes it, one block at a time. Decoding it all at once would
take five times the memory of the encoded rows, and Python rarely returns such memory to the system.
"""

import time
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import replace
from random import Random
from typing import Any, NamedTuple, TypeVar

import msgspec

from cilia.bus import Bus
from cilia.contracts.distribution import SnapshotChunk
from cilia.contracts.tables import Table
from cilia.table.counters import SubscriberCounters
from cilia.table.shard import Change, Snapshot, SubscribedShard
from cilia.table.shards import SubscribedShards
from cilia.table.snapshot_requests import SnapshotRequests
from cilia.table.subscriber import ALL, TableSubscriber
from cilia.table.wire import encode

K = TypeVar("K")
V = TypeVar("V")


class TableStream(TableSubscriber[K, V]):
    """Reports the changes of all shards of a table. ``rows`` is always empty.

    If a change has ``blocks``, the reader first replaces the shard's rows by :meth:`decode`.
    A change may repeat a row that the reader has, or remove one that it lacks.

    Args:
        shards: Number of shards that the table can have.
    """

    def __init__(
        self, bus: Bus, table: Table[K, V], shards: int, *, clock: Callable[[], float] = time.monotonic
    ) -> None:
        super().__init__(bus, table, ALL, clock=clock)
        with_blocks = replace(table, shard=lambda key: key.shard if isinstance(key, _BlockKey) else table.shard(key))
        self._shards = SubscribedShards(with_blocks, every=True, new_shard=_RowlessShard, count=shards)
        self._requests = _CompressingRequests(table, self.counters)

    def decode(self, blocks: tuple[bytes, ...]) -> Iterator[tuple[tuple[K, V], ...]]:
        """Yield the keys and rows of each block."""
        return (self._decode_rows(zlib.decompress(block)) for block in blocks)


class _BlockKey(NamedTuple):
    """Key under which a full snapshot holds one shard's rows from one chunk."""

    shard: str
    part: int


class _CompressingRequests(SnapshotRequests[Any, Any]):
    """Assembles full snapshots from compressed blocks instead of rows."""

    def __init__(self, table: Table[Any, Any], counters: SubscriberCounters) -> None:
        super().__init__(Random(), counters)
        self._shard_of = table.shard

    def take(self, name: str, chunk: SnapshotChunk[Any, Any], now: float) -> tuple[str, Snapshot[Any, Any]] | None:
        if not chunk.since:
            shards = defaultdict(list)
            for pair in chunk.upserts:
                shards[self._shard_of(pair[0])].append(pair)
            packed = chunk.packed if len(shards) == 1 else b""
            blocks = tuple(
                (_BlockKey(each, chunk.part), packed or zlib.compress(encode(shards[each]), 1)) for each in shards
            )
            chunk = msgspec.structs.replace(chunk, upserts=blocks)
        return super().take(name, chunk, now)


class _RowlessShard(SubscribedShard[Any, Any]):
    """Tracks a shard's sequence, and passes its rows on."""

    def _apply(
        self,
        sequence: int,
        upserts: dict[Any, Any],
        removes: tuple[Any, ...],
        *,
        full: bool = False,
        traceparent: str = "",
    ) -> Change[Any, Any]:
        self.sequence = sequence
        if full:
            return Change(self.shard, sequence, {}, frozenset(), full, blocks=tuple(upserts.values()))
        return Change(self.shard, sequence, upserts, frozenset(removes), full, traceparent)

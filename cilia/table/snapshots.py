"""Encodes snapshots in chunks: entire shards, or their changes since a given sequence.

A snapshot is built without yielding, so it is consistent at one sequence. A shard's encoded rows
stay in a bounded cache until it changes, and are compressed on the second request. This helps after
a cluster-wide restart, when all agents request the same data.
"""

import zlib
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final, Generic, TypeVar

from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.subjects import EVERY_SHARD
from cilia.table.changelog import Changelog
from cilia.table.wire import EMPTY, Block, array, encode, merge, pack

K = TypeVar("K")
V = TypeVar("V")

KEPT_BYTES: Final = 32_000_000
"""Encoded rows that are kept, at most."""
COMPRESSED_BYTES: Final = 4096
"""Size of a shard from which on it is compressed."""
COMPRESSION: Final = 1
"""Level of zlib: the next ones save a tenth more, for twice the time."""


@dataclass(slots=True)
class _Kept:
    """Encoded rows of a shard, and once they were asked for twice, compressed."""

    version: tuple[int, int]
    blocks: Sequence[Block]
    size: int
    asked: bool = False
    packed: Sequence[bytes] = ()


class Snapshots(Generic[K, V]):
    """Snapshots of one changelog's rows."""

    def __init__(self, changelog: Changelog[K, V]) -> None:
        self._changelog = changelog
        self._kept: OrderedDict[str, _Kept] = OrderedDict()
        self._size = 0

    def answer(self, shard: str, request: SnapshotRequest) -> list[bytes]:
        """Return the chunks that answer a request; if ``shard`` is EVERY_SHARD, for those that the
        request names, or for all.
        """
        changelog = self._changelog
        names: Sequence[str] = request.shards if shard == EVERY_SHARD else (shard,)
        if request.since and request.epoch == changelog.epoch:
            changes = self._changes(names, request.since)
            if changes is not None:
                upserts = pack((key, row) for key, row in changes.items() if row is not None)
                removes = pack(key for key, row in changes.items() if row is None)
                return self._chunks(request.since, upserts, removes)
        if len(names) == 1:
            return self._shard_alone(names[0])
        return self._chunks(
            0, merge(block for each in names or list(changelog.rows) for block in self._keep(each).blocks)
        )

    def _changes(self, shards: Sequence[str], since: int) -> dict[K, V | None] | None:
        changelog = self._changelog
        if not shards and since < changelog.heads.start:
            return None
        together: dict[K, V | None] = {}
        for each in shards or [shard for shard, _ in changelog.heads.since(since)]:
            changes = changelog.changes(each, since)
            if changes is None:
                return None
            together |= changes
        return together

    def _shard_alone(self, shard: str) -> list[bytes]:
        kept = self._keep(shard)
        if kept.size < COMPRESSED_BYTES:
            return self._chunks(0, kept.blocks)
        if kept.asked and not kept.packed:
            kept.packed = [zlib.compress(bytes(array(block)), COMPRESSION) for block in kept.blocks]
        kept.asked = True
        if not kept.packed:
            return self._chunks(0, kept.blocks)
        return [self._chunk(0, part, len(kept.packed), packed=each) for part, each in enumerate(kept.packed)]

    def _keep(self, shard: str) -> _Kept:
        version, kept = self._changelog.version(shard), self._kept.pop(shard, None)
        if kept is None or kept.version != version:
            self._size -= kept.size if kept is not None else 0
            blocks = list(pack(self._changelog.rows.get(shard, {}).items()))  # maybe computed just now
            kept = _Kept(version, blocks, sum(len(block.items) for block in blocks))
            self._size += kept.size
        self._kept[shard] = kept
        while self._size > KEPT_BYTES and len(self._kept) > 1:
            self._size -= self._kept.popitem(last=False)[1].size
        return kept

    def _chunks(self, since: int, upserts: Iterable[Block], removes: Iterable[Block] = ()) -> list[bytes]:
        return list(self._encode(since, list(zip_longest(upserts, removes, fillvalue=EMPTY)) or [(EMPTY, EMPTY)]))

    def _encode(self, since: int, pairs: list[tuple[Block, Block]]) -> Iterator[bytes]:
        for part, (upserts, removes) in enumerate(pairs):
            yield self._chunk(since, part, len(pairs), upserts, removes)

    def _chunk(
        self, since: int, part: int, parts: int, upserts: Block = EMPTY, removes: Block = EMPTY, packed: bytes = b""
    ) -> bytes:
        """Write a part in the shape of a :class:`~cilia.contracts.distribution.SnapshotChunk`."""
        epoch, sequence, last = self._changelog.epoch, self._changelog.sequence, part == parts - 1
        return encode((epoch, sequence, since, part, last, array(upserts), array(removes), packed))

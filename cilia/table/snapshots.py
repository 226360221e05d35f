"""Encodes the snapshots from which subscribers load a replicated table, or catch up with it.

A snapshot has all rows of the requested partitions (*shards*), or their changes since a given
sequence number. It shows one consistent state, although it is encoded chunk by chunk.

A shard's encoded rows stay in a bounded cache until the shard changes, and are compressed on the
second request. This helps after a cluster-wide restart, when all agents request the same data.
"""

import zlib
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Final, Generic, TypeVar

from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.subjects import EVERY_SHARD
from cilia.table.changelog import Changelog
from cilia.table.wire import EMPTY, Block, array, encode, merge, pack

K = TypeVar("K")
V = TypeVar("V")

KEPT_BYTES: Final = 32_000_000
"""Maximum size of the cache of encoded rows."""
SWEEP_ENTRIES: Final = 64
"""Number of cached shards up to which outdated ones are not looked for."""
COMPRESSED_BYTES: Final = 4096
"""Minimum encoded size at which a shard is compressed."""
COMPRESSION: Final = 1
"""The zlib level. The next higher levels save a tenth more, but take twice the time."""


@dataclass(slots=True)
class _CachedShard:
    """The cached encoding of a shard's rows. It is compressed on the second request."""

    version: tuple[int, int]
    blocks: Sequence[Block]
    size: int
    packed: list[bytes] = field(default_factory=list)

    def compressed(self) -> Iterator[bytes]:
        """Yield each block in compressed form."""
        for index, block in enumerate(self.blocks):
            if index == len(self.packed):
                self.packed.append(_compress(block))
            yield self.packed[index]


class Snapshots(Generic[K, V]):
    """Snapshots of one changelog's rows."""

    def __init__(self, changelog: Changelog[K, V]) -> None:
        self._changelog = changelog
        self._kept: OrderedDict[str, _CachedShard] = OrderedDict()
        self._size = 0
        self._sweep_at = SWEEP_ENTRIES

    def answer(self, shard: str, request: SnapshotRequest) -> list[bytes]:
        """Return the chunks of the response to a snapshot request.

        EVERY_SHARD selects the shards that the request names, or all shards if it names none.
        """
        return list(self.stream(shard, request))

    def stream(self, shard: str, request: SnapshotRequest, *, compress: bool = False) -> Iterator[bytes]:
        """Return the chunks of :meth:`answer` lazily. The changelog may change between two chunks,
        unless its rows are computed.

        Args:
            compress: Compress a full snapshot, because several subscribers may get it.
        """
        changelog = self._changelog
        head = changelog.epoch, changelog.sequence
        names: Sequence[str] = request.shards if shard == EVERY_SHARD else (shard,)
        if request.since and request.epoch == changelog.epoch:
            changes = self._changes_since(names, request.since)
            if changes is not None:
                upserts = pack((key, row) for key, row in changes.items() if row is not None)
                removes = pack(key for key, row in changes.items() if row is None)
                pairs = zip_longest(upserts, removes, fillvalue=EMPTY)
                return _encode_chunks((*head, request.since), ((*pair, b"") for pair in pairs))
        versions = {each: changelog.version(each) for each in names or changelog.rows}
        if len(names) == 1 and (kept := self._find(names[0], versions[names[0]])) and kept.size >= COMPRESSED_BYTES:
            return _encode_chunks((*head, 0), ((EMPTY, EMPTY, each) for each in kept.compressed()))
        rows = changelog.lend(versions)
        blocks = merge(block for each, version in versions.items() for block in self._pack_blocks(each, version, rows))
        if compress:
            return _encode_chunks((*head, 0), ((EMPTY, EMPTY, _compress(block)) for block in blocks))
        return _encode_chunks((*head, 0), ((block, EMPTY, b"") for block in blocks))

    def _changes_since(self, shards: Sequence[str], since: int) -> dict[K, V | None] | None:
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

    def _find(self, shard: str, version: tuple[int, int]) -> _CachedShard | None:
        kept = self._kept.get(shard)
        if kept is None or kept.version != version:
            return None
        self._kept.move_to_end(shard)
        return kept

    def _pack_blocks(self, shard: str, version: tuple[int, int], rows: Mapping[str, Mapping[K, V]]) -> Iterator[Block]:
        if kept := self._find(shard, version):
            yield from kept.blocks
            return
        blocks = []
        for block in pack(rows.get(shard, {}).items()):  # maybe computed just now
            blocks.append(block)
            yield block
        if previous := self._kept.pop(shard, None):
            self._size -= previous.size
        kept = self._kept[shard] = _CachedShard(version, blocks, sum(len(block.items) for block in blocks))
        self._size += kept.size
        while self._size > KEPT_BYTES and len(self._kept) > 1:
            self._size -= self._kept.popitem(last=False)[1].size
        if len(self._kept) > self._sweep_at:
            self._sweep()

    def _sweep(self) -> None:
        """Drop outdated and empty shards. The shards of deleted identities are never requested
        again, and are too small to reach the cache's limit.
        """
        version = self._changelog.version
        for shard in [shard for shard, kept in self._kept.items() if not kept.size or kept.version != version(shard)]:
            self._size -= self._kept.pop(shard).size
        self._sweep_at = max(SWEEP_ENTRIES, 2 * len(self._kept))


def _compress(block: Block) -> bytes:
    return zlib.compress(bytes(array(block)), COMPRESSION)


def _encode_chunks(head: tuple[int, int, int], parts: Iterator[tuple[Block, Block, bytes]]) -> Iterator[bytes]:
    """Yield at least one :class:`~cilia.contracts.distribution.SnapshotChunk`, encoded."""
    following: tuple[Block, Block, bytes] | None = next(parts, (EMPTY, EMPTY, b""))
    number = 0
    while following is not None:
        (upserts, removes, packed), following = following, next(parts, None)
        yield encode((*head, number, following is None, array(upserts), array(removes), packed))
        number += 1

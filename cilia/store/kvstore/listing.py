"""Large etcd reads: the key range of each page, and the compressed result.

The result takes a tenth of the memory of Python objects. A component can thus finish reading before
it updates its cache. That keeps the read short, so etcd is unlikely to compact the revision
meanwhile. A failed read also leaves the cache intact.
"""

import zlib
from collections.abc import Iterable, Iterator, Sequence
from itertools import starmap
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgspec

from cilia.runtime.concurrency.time_slice import Steps
from cilia.store.kvstore.operations import Record

PAGE_BYTES: Final = 256_000
_FIELDS: Final = attrgetter("key", "value", "create_revision", "mod_revision", "lease")
FULL_RANGE_KEYS: Final = 20_000
"""Number of remaining keys up to which a request covers all of them."""
GROWTH_FACTOR: Final = 4
MAX_MISSES: Final = 16
"""Number of consecutive sparse ranges after which a request covers all remaining keys."""
KEY_BYTES: Final = 512
"""Number of leading bytes of a key that are used to convert it to an integer."""


class _Page(NamedTuple):
    first: str
    last: str
    packed: bytes

    def records(self) -> Iterator[Record]:
        return starmap(Record, msgspec.msgpack.decode(zlib.decompress(self.packed)))


class Listing:
    """Records in the order in which they were added. Each iteration decodes them again."""

    def __init__(self) -> None:
        self._pages: list[_Page] = []
        self.newest: Record | None = None
        """The record with the highest revision."""

    def __iter__(self) -> Iterator[Record]:
        for page in self._pages:
            yield from page.records()

    def below(self, prefix: str) -> Iterator[Record]:
        """Yield the records whose keys begin with ``prefix``, without decoding other pages."""
        for page in self._pages:
            if page.first[: len(prefix)] <= prefix <= page.last:
                yield from (record for record in page.records() if record.key.startswith(prefix))

    def extend(self, records: Iterable[Record]) -> Steps[None]:
        """Add records."""
        page, size = list[Record](), 0
        for record in records:
            if self.newest is None or record.mod_revision > self.newest.mod_revision:
                self.newest = record
            page.append(record)
            size += len(record.key) + len(record.value)
            if size >= PAGE_BYTES:
                self._add_page(page)
                page, size = [], 0
                yield
        if page:
            self._add_page(page)

    def _add_page(self, records: Sequence[Record]) -> None:
        keys = [record.key for record in records]
        packed = zlib.compress(msgspec.msgpack.encode(list(map(_FIELDS, records))), zlib.Z_BEST_SPEED)
        self._pages.append(_Page(min(keys), max(keys), packed))


class RangeWindow:
    """The range [``start``, ``end``) of the next request.

    etcd visits every key of a range to count it, whatever the request's limit. Asking for the whole
    rest of a prefix each time therefore takes quadratic time. Instead, keys are treated as numbers,
    and the density of one page predicts where the next pages end. A wrong prediction only costs
    time, because the ranges are contiguous.
    """

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start, self.end = start, end
        self._final = end
        self._remaining = self._width = self._misses = 0

    def advance(self, response: Any, limit: int) -> bool:
        """Move past etcd's RangeResponse. Return False if it was the last one."""
        kvs = response.kvs
        if self.end == self._final:
            if not response.more:
                return False
            self._remaining = response.count
        self._remaining -= len(kvs)
        self.start = kvs[-1].key + b"\0" if response.more else self.end
        self._misses = 0 if response.more or 2 * len(kvs) > limit else self._misses + 1
        if response.more:
            # The denser half counts, because the other may span a gap such as that from 199 to 200.
            first, middle, last = (_key_to_int(kvs[at].key) for at in (0, len(kvs) // 2, -1))
            self._width = GROWTH_FACTOR * min(middle - first, last - middle)
        elif self._misses:
            self._width *= GROWTH_FACTOR
        self.end = self._predict_end()
        return True

    def _predict_end(self) -> bytes:
        end = _key_to_int(self.start) + self._width
        if self._remaining <= FULL_RANGE_KEYS or self._misses > MAX_MISSES or self._width <= 0:
            return self._final
        return end.to_bytes(KEY_BYTES).rstrip(b"\0") if end < _key_to_int(self._final) else self._final


def _key_to_int(key: bytes) -> int:
    return int.from_bytes(key[:KEY_BYTES].ljust(KEY_BYTES, b"\0"))

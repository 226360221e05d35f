"""Holds the result of a large etcd read compressed, in a tenth of the memory of Python objects.

A component can thus finish reading before it updates its cache. That keeps the read short, so etcd
is unlikely to compact the revision meanwhile. A failed read also leaves the cache intact.
"""

import zlib
from collections.abc import Iterable, Iterator, Sequence
from itertools import starmap
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec

from cilia.runtime.concurrency.time_slice import Steps
from cilia.store.kvstore.operations import Record

PAGE_BYTES: Final = 256_000
_FIELDS: Final = attrgetter("key", "value", "create_revision", "mod_revision", "lease")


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

"""Reads etcd's database file without a server: a backup, or the data of a stopped member.

The file is a bbolt B+tree (``internal/common`` in etcd-io/bbolt). Its bucket ``key`` maps each
revision to a ``mvccpb.KeyValue``. etcd's own tools cannot list the keys of such a file.
"""

import mmap
import re
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from cilia.runtime.errors import Failure
from cilia.store.kvstore.schema import message

_PAGE: Final = struct.Struct("<QHHI")  # ID, kind, number of elements, number of overflow pages
_META: Final = struct.Struct("<III4xQ8xQQQ")
_BRANCH: Final = struct.Struct("<8xQ")  # child page
_LEAF: Final = struct.Struct("<IIII")  # is a bucket, relative offset, key size, value size
_BUCKET: Final = struct.Struct("<Q8x")  # root page, or 0 if the page follows inline
_SIGNATURE: Final = (0xED0CDAED, 2)
_BRANCH_PAGE, _LEAF_PAGE = 1, 2
_REVISION_BYTES: Final = 17
"""Size of a key in the bucket ``key``. The key of a deletion has one more byte."""


class UnreadableDatabase(Failure):
    """The file is missing or damaged, or has an unknown layout."""


class _Meta(NamedTuple):
    magic: int
    version: int
    page_bytes: int
    root: int
    freelist: int
    pages: int
    transaction: int


class Version(NamedTuple):
    """One revision of a key. ``value`` is None for a deletion, and lies at ``offset`` otherwise."""

    key: str
    value: bytes | None
    offset: int


class Database:
    """An open database; made by :func:`open_database`."""

    def __init__(self, data: mmap.mmap) -> None:
        self.data = data
        first = self._read_meta(0)
        self._meta = max(first, self._read_meta(first.page_bytes), key=lambda each: each.transaction)

    def versions(self, pattern: bytes) -> Iterator[Version]:
        """Yield the revisions, oldest first, of the keys whose start matches an expression."""
        wanted = re.compile(rb"\x0a[\x80-\xff]*[\x00-\x7f](?:%b)" % pattern)  # the key is the first field
        for bucket, revision, start, end in self._entries(set()):
            if bucket == b"key" and wanted.match(self.data, start, end):
                record = message("KeyValue").FromString(self.data[start:end])
                value = record.value if len(revision) == _REVISION_BYTES else None
                yield Version(record.key.decode(errors="replace"), value, self.data.rfind(record.value, start, end))

    def current(self, pattern: bytes) -> dict[str, bytes]:
        """Return the values of the existing keys whose start matches an expression."""
        latest = {each.key: each.value for each in self.versions(pattern)}
        return {key: value for key, value in latest.items() if value is not None}

    def has_authentication(self) -> bool:
        """Return True if etcd enforces its users' permissions."""
        return any(
            (bucket, key) == (b"auth", b"authEnabled") and self.data[start:end] == b"\x01"
            for bucket, key, start, end in self._entries(set())
        )

    def erase_free_pages(self) -> None:
        """Zero the pages that the tree does not use. They keep the values of compacted keys."""
        meta, used = self._meta, {0, 1}
        for _ in self._entries(used):
            pass
        if meta.freelist < meta.pages:
            self._visit_page(meta.freelist, used)
        for page in set(range(meta.pages)) - used:
            self.data[page * meta.page_bytes : (page + 1) * meta.page_bytes] = bytes(meta.page_bytes)

    def _read_meta(self, offset: int) -> _Meta:
        meta = _Meta(*_META.unpack_from(self.data, offset + _PAGE.size))
        if meta[:2] != _SIGNATURE or not 0 < meta.pages * meta.page_bytes <= len(self.data):
            raise ValueError("not a complete etcd database")
        return meta

    def _visit_page(self, page: int, used: set[int]) -> int:
        """Mark a page and its overflow pages as used, and return its offset."""
        offset = page * self._meta.page_bytes
        found, _, _, overflow = _PAGE.unpack_from(self.data, offset)
        if found != page or page in used or page + overflow >= self._meta.pages:
            raise ValueError(f"page {page} is damaged")
        used.update(range(page, page + overflow + 1))
        return offset

    def _entries(self, used: set[int], offset: int = 0, bucket: bytes = b"") -> Iterator[tuple[bytes, bytes, int, int]]:
        """Yield the bucket, the key, and the value's start and end of each entry below a page."""
        offset = offset or self._visit_page(self._meta.root, used)
        _, kind, count, _ = _PAGE.unpack_from(self.data, offset)
        if kind not in (_BRANCH_PAGE, _LEAF_PAGE):
            raise ValueError(f"the page at byte {offset} is damaged")
        for at in range(offset + _PAGE.size, offset + _PAGE.size + count * _LEAF.size, _LEAF.size):
            if kind == _BRANCH_PAGE:
                yield from self._entries(used, self._visit_page(_BRANCH.unpack_from(self.data, at)[0], used), bucket)
                continue
            is_bucket, distance, key_bytes, value_bytes = _LEAF.unpack_from(self.data, at)
            start = at + distance + key_bytes
            key = self.data[at + distance : start]
            if is_bucket:
                (root,) = _BUCKET.unpack_from(self.data, start)
                yield from self._entries(used, self._visit_page(root, used) if root else start + _BUCKET.size, key)
            else:
                yield bucket, key, start, start + value_bytes


@contextmanager
def open_database(path: Path, *, writable: bool = False) -> Iterator[Database]:
    """Open a file that no etcd is writing to.

    Raises:
        UnreadableDatabase: The file cannot be opened, or the block finds it damaged.
    """
    mode, access = ("r+b", mmap.ACCESS_WRITE) if writable else ("rb", mmap.ACCESS_READ)
    try:
        with path.open(mode) as file, mmap.mmap(file.fileno(), 0, access=access) as data:
            yield Database(data)
    except (OSError, ValueError, OverflowError, RecursionError, struct.error, DecodeError) as error:
        raise UnreadableDatabase(f"{path}: {getattr(error, 'strerror', None) or error}") from error

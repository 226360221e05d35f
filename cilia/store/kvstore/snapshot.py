"""Saves and verifies etcd snapshots for backups.

A snapshot is etcd's entire database at one revision, followed by a checksum.
"""

import asyncio
import hashlib
import mmap
import os
import re
import tempfile
from contextlib import aclosing
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure
from cilia.runtime.files.formats import check_format
from cilia.store.kvstore.channel import Channel
from cilia.store.kvstore.config import EtcdConfig
from cilia.store.kvstore.database import open_database
from cilia.store.kvstore.schema import message

PAGE_BYTES: Final = 512
"""A database's size is a multiple of this, so the remainder shows whether a checksum follows."""
CHECKSUM_BYTES: Final = 32
KEY_PREFIX: Final = b"cilia/"
"""Prefix of all of Cilia's keys, which appears literally in the database's pages."""
SECRET_KEYS: Final = rb"cilia/(?:policy-)?secrets/"
"""Expression for the keys of policy secrets and mesh credentials."""
_VARINT: Final = rb"[\x80-\xff]*[\x00-\x7f]"
_FORMAT_RECORD: Final = re.compile(
    rb"(cilia/v1/[\w-]+/progress/\w+/format)\x10%b\x18%b\x20%b\x2a([\x01-\x7f])" % ((_VARINT,) * 3)
)
"""A format key (:meth:`~cilia.contracts.keys.Keys.format_version`) in etcd's ``mvccpb.KeyValue``:
the key, three numbers, and the length of the value. No stored JSON text can contain these control
characters.
"""


class BadSnapshot(Failure):
    """A file is not a complete, intact snapshot of an etcd that Cilia uses."""

    exit_code = 2

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{path}: {reason}")


async def save_snapshot(config: EtcdConfig, path: Path) -> int:
    """Write a snapshot to a new file atomically, and return its size in bytes.

    Raises:
        Unavailable, KvstoreError: The transfer was interrupted, or etcd rejected the request.
        BadSnapshot: The received data fails :func:`check_snapshot`.
        OSError: The file already exists, or the disk is full.
    """
    descriptor, part = _open_temporary(path)
    channel = Channel(config)
    try:
        await channel.authenticate()
        with os.fdopen(descriptor, "wb") as opened:
            responses = channel.follow("Maintenance/Snapshot", message("SnapshotRequest")(), "SnapshotResponse")
            async with aclosing(responses):
                async for response in responses:
                    await asyncio.to_thread(opened.write, response.blob)
            opened.flush()
            size = opened.tell()
            await asyncio.to_thread(os.fsync, opened.fileno())
        await asyncio.to_thread(check_snapshot, part)
        await asyncio.to_thread(erase_old_secrets, part)
        os.link(part, path)  # unlike a rename, this never replaces an existing file
        return size
    finally:
        part.unlink(missing_ok=True)
        await channel.close()


def erase_old_secrets(path: Path) -> None:
    """Overwrite the replaced and deleted secrets in a verified snapshot, and update its checksum.

    A secret that is encrypted today may be in clear text in an old revision, or in a free page.

    Raises:
        UnreadableDatabase: The snapshot has an unknown layout.
    """
    with open_database(path, writable=True) as database:
        data, latest = database.data, dict[str, tuple[int, int]]()
        for each in database.versions(SECRET_KEYS):
            start, size = latest.get(each.key, (0, 0))
            data[start : start + size] = bytes(size)
            latest[each.key] = each.offset, len(each.value or b"")
        database.erase_free_pages()
        with memoryview(data)[:-CHECKSUM_BYTES] as content:
            data[-CHECKSUM_BYTES:] = hashlib.sha256(content).digest()
        data.flush()


def read_checksum(path: Path) -> str:
    """Return the checksum at the end of a verified snapshot, in hexadecimal."""
    with path.open("rb") as opened:
        opened.seek(-CHECKSUM_BYTES, os.SEEK_END)
        return opened.read().hex()


def _open_temporary(path: Path) -> tuple[int, Path]:
    """Create a temporary file in the directory of ``path``.

    Its name is random, so that another user cannot plant a file or a symlink under that name.
    """
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    return descriptor, Path(name)


def check_snapshot(path: Path) -> None:
    """Check that a file is a complete snapshot of an etcd that Cilia uses.

    Raises:
        BadSnapshot: The file is incomplete or damaged, or contains no keys of Cilia.
        OSError: The file cannot be read.
    """
    with path.open("rb") as opened:
        size = os.fstat(opened.fileno()).st_size
        if size <= CHECKSUM_BYTES or size % PAGE_BYTES != CHECKSUM_BYTES:
            raise BadSnapshot(path, "not an etcd snapshot, or an incomplete one")
        digest, left, has_cilia_keys, end = hashlib.sha256(), size - CHECKSUM_BYTES, False, b""
        while chunk := opened.read(min(left, 1 << 20)):
            digest.update(chunk)
            left -= len(chunk)
            has_cilia_keys = has_cilia_keys or KEY_PREFIX in end + chunk
            end = chunk[-len(KEY_PREFIX) :]
        opened.seek(-CHECKSUM_BYTES, os.SEEK_END)
        if opened.read() != digest.digest():
            raise BadSnapshot(path, "its checksum is wrong: the file is damaged")
        if not has_cilia_keys:
            raise BadSnapshot(path, "the etcd snapshot contains no Cilia data")


def check_snapshot_format(path: Path) -> None:
    """Check every format version in a snapshot that :func:`check_snapshot` has accepted.

    Raises:
        UnsupportedFormat: A newer release has written to that etcd.
        OSError: The file cannot be read.
    """
    with path.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as pages:
        found = {(each[1], pages[each.end() : each.end() + each[2][0]]) for each in _FORMAT_RECORD.finditer(pages)}
    for key, value in sorted(found):
        check_format(f"the backup {path} (key {key.decode()})", value)

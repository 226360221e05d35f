"""Snapshots of etcd: its whole database as of one revision, with a checksum at the end."""

import asyncio
import hashlib
import mmap
import os
import re
import tempfile
from contextlib import aclosing
from pathlib import Path
from typing import Final

from cilia.errors import Failure
from cilia.files.formats import check_format
from cilia.kvstore.channel import Channel
from cilia.kvstore.config import EtcdConfig
from cilia.kvstore.schema import message

PAGE_BYTES: Final = 512
"""Unit of a database's size, by which etcd knows that a checksum follows."""
CHECKSUM_BYTES: Final = 32
OUR_KEYS: Final = b"cilia/"
"""Begin of all keys of Cilia, as they are in the database's pages."""
_VARINT: Final = rb"[\x80-\xff]*[\x00-\x7f]"
_FORMAT_RECORD: Final = re.compile(
    rb"(cilia/v1/[\w-]+/progress/\w+/format)\x10%b\x18%b\x20%b\x2a([\x01-\x7f])" % ((_VARINT,) * 3)
)
"""A format key (:meth:`~cilia.contracts.keys.Keys.format_version`) in etcd's ``mvccpb.KeyValue``:
the key, three numbers, and the length of the value. No stored JSON text can contain these control
characters.
"""


class BadSnapshot(Failure):
    """Error of a file that is no whole snapshot."""

    exit_code = 2

    def __init__(self, path: Path, reason: str) -> None:
        super().__init__(f"{path}: {reason}")


async def save_snapshot(config: EtcdConfig, path: Path) -> int:
    """Write a snapshot to a new file, whole or not at all; return its size in bytes.

    Raises:
        Unavailable, KvstoreError: etcd doesn't answer to the end, or refuses.
        BadSnapshot: What came isn't what etcd sent.
        OSError: There is a file already, or no room.
    """
    descriptor, part = _open_draft(path)
    channel = Channel(config)
    try:
        await channel.authenticate()
        with os.fdopen(descriptor, "wb") as opened:
            answers = channel.follow("Maintenance/Snapshot", message("SnapshotRequest")(), "SnapshotResponse")
            async with aclosing(answers):
                async for answer in answers:
                    await asyncio.to_thread(opened.write, answer.blob)
            opened.flush()
            size = opened.tell()
            await asyncio.to_thread(os.fsync, opened.fileno())
        await asyncio.to_thread(check_snapshot, part)
        os.link(part, path)  # unlike a renaming it replaces nothing
        return size
    finally:
        part.unlink(missing_ok=True)
        await channel.close()


def _open_draft(path: Path) -> tuple[int, Path]:
    """Open a new file beside another, under a name that nobody knows: where others may write, they
    could have laid a file or a link.
    """
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    return descriptor, Path(name)


def check_snapshot(path: Path) -> None:
    """Make sure that a file is a whole snapshot of an etcd that Cilia uses.

    Raises:
        BadSnapshot: It isn't.
        OSError: It can't be read.
    """
    with path.open("rb") as opened:
        size = os.fstat(opened.fileno()).st_size
        if size <= CHECKSUM_BYTES or size % PAGE_BYTES != CHECKSUM_BYTES:
            raise BadSnapshot(path, "not an etcd snapshot, or an incomplete one")
        digest, left, ours, end = hashlib.sha256(), size - CHECKSUM_BYTES, False, b""
        while chunk := opened.read(min(left, 1 << 20)):
            digest.update(chunk)
            left -= len(chunk)
            ours = ours or OUR_KEYS in end + chunk
            end = chunk[-len(OUR_KEYS) :]
        opened.seek(-CHECKSUM_BYTES, os.SEEK_END)
        if opened.read() != digest.digest():
            raise BadSnapshot(path, "its checksum is wrong: the file is damaged")
        if not ours:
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

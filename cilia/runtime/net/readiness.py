"""Waits for sockets, pipes and process descriptors outside an event loop.

``select.select`` fails on descriptors from 1024 on, which any busy process has.
"""

import errno
import select
from collections.abc import Iterable
from typing import Protocol, TypeVar


class _HasDescriptor(Protocol):
    def fileno(self) -> int: ...


_File = TypeVar("_File", bound=int | _HasDescriptor)


def readable(files: Iterable[_File], timeout_seconds: float | None = 0) -> list[_File]:
    """Return the files on which a read would not block. A timeout of None waits for one."""
    return _ready(files, select.POLLIN, timeout_seconds)


def writable(files: Iterable[_File], timeout_seconds: float | None = 0) -> list[_File]:
    """Return the files on which a write would not block. A timeout of None waits for one."""
    return _ready(files, select.POLLOUT, timeout_seconds)


def _ready(files: Iterable[_File], event: int, timeout_seconds: float | None) -> list[_File]:
    poll = select.poll()
    by_descriptor = {file if isinstance(file, int) else file.fileno(): file for file in files}
    for descriptor in by_descriptor:
        poll.register(descriptor, event)
    found = dict(poll.poll(None if timeout_seconds is None else max(timeout_seconds, 0) * 1000))
    if closed := [descriptor for descriptor, events in found.items() if events & select.POLLNVAL]:
        raise OSError(errno.EBADF, f"descriptor {closed[0]} is closed")
    return [file for descriptor, file in by_descriptor.items() if descriptor in found]

"""Waits for changes of a directory's entries with inotify(7), so that no loop has to poll it."""

import asyncio
import ctypes
import os
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from cilia.runtime.concurrency.notify import Wakeup

POLL_SECONDS: Final = 2.0
"""Longest wait without a watch, for example on macOS or beyond fs.inotify.max_user_instances."""
_EVENTS: Final = 0xFC0
"""IN_MOVED_FROM, IN_MOVED_TO, IN_CREATE, IN_DELETE, IN_DELETE_SELF and IN_MOVE_SELF."""
_libc = ctypes.CDLL(None)


class DirectoryWatch:
    """Watches a directory, or its nearest ancestor while the directory does not exist.

    Args:
        children: Names of subdirectories to watch too, while they exist.
    """

    def __init__(self, directory: Path, *children: str) -> None:
        self._children = children
        self._directory = directory.absolute()
        self._fd: int = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC) if hasattr(_libc, "inotify_init1") else -1
        self._watch = -1
        if self._fd >= 0:
            self._renew_watch()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    async def wait(self, timeout_seconds: float | None = None, *, or_readable: int | None = None) -> None:
        """Wait until an entry may have been added or removed since the previous call returned.

        Args:
            or_readable: A descriptor that also ends the wait.
        """
        loop, readable = asyncio.get_running_loop(), Wakeup()
        descriptors = [each for each in (self._fd, or_readable) if each is not None and each >= 0]
        for each in descriptors:
            loop.add_reader(each, readable.set)
        try:
            await readable.wait(timeout_seconds if self._watch >= 0 else POLL_SECONDS)
        finally:
            for each in descriptors:
                loop.remove_reader(each)
        if self._fd >= 0:
            with suppress(BlockingIOError):
                os.read(self._fd, 1 << 16)
            self._renew_watch()

    def _renew_watch(self) -> None:
        watched = None
        # The loop repeats if a directory was created or deleted before the watch existed.
        while watched != (nearest := next(filter(os.path.isdir, (self._directory, *self._directory.parents)))):
            watched, previous = nearest, self._watch
            self._watch = _libc.inotify_add_watch(self._fd, bytes(nearest), _EVENTS)
            if previous not in (-1, self._watch):
                _libc.inotify_rm_watch(self._fd, previous)
        for child in self._children:
            _libc.inotify_add_watch(self._fd, bytes(self._directory / child), _EVENTS)

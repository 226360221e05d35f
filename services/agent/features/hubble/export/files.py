"""Appends lines to a rotating file, or to standard output. All calls block, so they need a thread.

The file is opened for each batch. Other programs may therefore rename, truncate or delete it, or
its directory, without a signal to the agent.
"""

import errno
import gzip
import os
import re
import shutil
import stat
from collections import deque
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

FILE_MODE: Final = 0o640
TIME_FORMAT: Final = "%Y-%m-%dT%H-%M-%S.%f"
"""Time in the name of a backup, which is cut to milliseconds as in Cilium."""
_FLAGS: Final = os.O_RDWR | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK


def append_to_stdout(lines: deque[bytes]) -> None:
    """Write and remove lines. Each is one write, so that log messages do not split it."""
    while lines:
        rest = lines[0]
        while rest:
            rest = rest[os.write(1, rest) :]
        lines.popleft()


class RotatingFile:
    """A file that is renamed to ``STEM-TIME.SUFFIX`` before it exceeds a size."""

    def __init__(self, path: Path, *, max_bytes: int, max_backups: int, compresses: bool = False) -> None:
        self._path = path
        self._max_bytes = max_bytes
        self._max_backups = max_backups
        self._compresses = compresses
        stamp = r"\d{4}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{3}"
        self._backup = re.compile(rf"{re.escape(path.stem)}-({stamp}){re.escape(path.suffix)}(\.gz)?")
        self._torn = b"", b""
        """The written part and the rest of a line that did not fit on the disk."""

    def append(self, lines: deque[bytes]) -> None:
        """Write and remove lines. A partly written line is completed by the next call.

        Raises:
            OSError: The remaining lines were not written.
        """
        while True:
            descriptor = _open(self._path)
            try:
                self._complete_line(descriptor)
                size, batch = os.fstat(descriptor).st_size, list[bytes]()
                for line in lines:
                    if size and size + len(line) > self._max_bytes:
                        break
                    batch.append(line)
                    size += len(line)
                self._write(descriptor, b"".join(batch), lines)
            finally:
                os.close(descriptor)
            if not lines:
                return
            self._rotate()

    def _write(self, descriptor: int, data: bytes, lines: deque[bytes]) -> None:
        written = 0
        try:
            while written < len(data):
                written += os.write(descriptor, data[written:])
        finally:
            while written > 0:
                line = lines.popleft()
                if written < len(line):
                    self._torn = line[:written], line[written:]
                written -= len(line)

    def _complete_line(self, descriptor: int) -> None:
        """End the file with a whole line. Truncation would make log shippers read it again."""
        size, (head, rest) = os.fstat(descriptor).st_size, self._torn
        if not head or os.pread(descriptor, len(head), max(0, size - len(head))) != head:
            if size and os.pread(descriptor, 1, size - 1) != b"\n":
                os.write(descriptor, b"\n")  # an earlier process has left part of a line
            head, rest = b"", head + rest
        while rest:
            count = os.write(descriptor, rest)
            self._torn = head, rest = head + rest[:count], rest[count:]
        self._torn = b"", b""

    def _rotate(self) -> None:
        directory, now = self._path.parent, datetime.now(UTC)
        found = sorted(filter(None, map(self._backup.fullmatch, os.listdir(directory))), key=lambda match: match[0])
        if found:  # names must ascend even if the clock does not
            now = max(now, _time_after(found[-1][1], now))
        newest = self._path.rename(directory / f"{self._path.stem}-{now.strftime(TIME_FORMAT)[:-3]}{self._path.suffix}")
        backups = [*(directory / match[0] for match in found), newest]
        for old in backups[: -self._max_backups]:  # none if the limit is 0
            old.unlink(missing_ok=True)
        if self._compresses:
            self._compress(newest)

    def _compress(self, backup: Path) -> None:
        partial = self._path.with_name(f".{self._path.name}.tmp")
        partial.unlink(missing_ok=True)
        try:
            with (
                open(os.open(backup, _FLAGS), "rb") as source,
                open(_open(partial), "ab") as raw,
                gzip.GzipFile(backup.name, "wb", 1, raw) as target,
            ):
                shutil.copyfileobj(source, target, 1 << 20)
            partial.rename(f"{backup}.gz")
        finally:
            partial.unlink(missing_ok=True)
        backup.unlink()


def _time_after(stamp: str, default: datetime) -> datetime:
    try:
        return datetime.strptime(stamp, TIME_FORMAT).replace(tzinfo=UTC) + timedelta(milliseconds=1)
    except (ValueError, OverflowError):
        return default


def _open(path: Path) -> int:
    """Open or create a regular file. A new one is readable by its group, whatever the umask is."""
    try:
        descriptor, is_new = os.open(path, _FLAGS), False
    except FileNotFoundError:
        path.parent.mkdir(parents=True, exist_ok=True)
        descriptor, is_new = os.open(path, _FLAGS | os.O_CREAT, FILE_MODE), True
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, "Not a regular file")
        if is_new:
            os.fchmod(descriptor, FILE_MODE)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor

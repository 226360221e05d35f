"""The agent's end of the named pipe that carries Envoy's access log."""

import errno
import fcntl
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.envoy.access_log import MAX_LINE

PIPE_BYTES: Final = 1 << 20
READ_BYTES: Final = 64 << 10
"""About 400 requests. The loop's other work runs between two reads."""


class LogPipe:
    """Reads whole lines. It creates the pipe unless the supervisor has done so.

    Raises:
        OSError: The pipe cannot be opened, or another kind of file has its name.
    """

    def __init__(self, path: Path) -> None:
        with suppress(FileExistsError):
            os.mkfifo(path, 0o600)
        if not stat.S_ISFIFO(path.lstat().st_mode):
            raise OSError(errno.EINVAL, "not a named pipe", str(path))
        self._path = path
        # As a writer too, the agent sees no end of file while Envoy is not running.
        self._fd = os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_NOFOLLOW)
        self._partial = b""
        with suppress(PermissionError):  # above fs.pipe-max-size; a smaller pipe works too
            if fcntl.fcntl(self._fd, fcntl.F_GETPIPE_SZ) < PIPE_BYTES:
                fcntl.fcntl(self._fd, fcntl.F_SETPIPE_SZ, PIPE_BYTES)

    @property
    def is_removed(self) -> bool:
        """Whether the pipe has been deleted or replaced."""
        try:
            return not os.path.samestat(self._path.stat(), os.fstat(self._fd))
        except FileNotFoundError:
            return True

    def read(self) -> bytes:
        """Return the next lines, each with its LF; empty if no line is complete."""
        try:
            data = self._partial + os.read(self._fd, READ_BYTES)
        except BlockingIOError:
            return b""
        end = data.rfind(b"\n") + 1
        self._partial = data[end:] if len(data) - end <= MAX_LINE else b"?"
        return data[:end]

    def fileno(self) -> int:
        """Return the descriptor, to wait until it is readable."""
        return self._fd

    def close(self) -> None:
        """Close the pipe. Unread lines stay in it for the next agent."""
        os.close(self._fd)

"""Empties the pipe that carries Envoy's access log if the agent does not read it in time. With a
full pipe, Envoy would buffer log lines without limit.
"""

import asyncio
import fcntl
import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.model.http.files import ACCESS_LOG
from cilia.runtime.net.readiness import writable

log = logging.getLogger(__name__)

ENVOY_DIRECTORY: Final = "envoy"
"""Envoy's working directory, with a hard link to the pipe. Envoy cannot enter its parent."""
PIPE_BYTES: Final = 1 << 20
CHECK_SECONDS: Final = 1.0
_REFILL_SECONDS: Final = 0.005
"""Time in which a blocked Envoy writes more of its backlog."""


class AccessPipe:
    """Holds the pipe open, and empties it when it stays full. Raises OSError."""

    def __init__(self, directory: Path) -> None:
        self.discarded_lines = 0
        self._outer, self._inner = directory / ACCESS_LOG, directory / ENVOY_DIRECTORY / ACCESS_LOG
        self._inner.parent.mkdir(exist_ok=True)
        self._inner.parent.chmod(0o711)
        if not self._inner.is_fifo():
            self._inner.unlink(missing_ok=True)
            if not self._outer.is_fifo():
                self._outer.unlink(missing_ok=True)
            with suppress(FileExistsError):
                os.mkfifo(self._outer)
            os.link(self._outer, self._inner)
        self._pipe = os.open(self._inner, os.O_RDWR | os.O_NONBLOCK)
        os.chmod(self._pipe, 0o666)  # only root and Envoy can reach it
        with suppress(OSError):  # fs.pipe-max-size may be lower
            fcntl.fcntl(self._pipe, fcntl.F_SETPIPE_SZ, PIPE_BYTES)

    def repair(self) -> None:
        """Restore the name by which the agent opens the pipe."""
        with suppress(OSError):
            if not (self._outer.exists() and self._outer.samefile(self._inner)):
                self._outer.unlink(missing_ok=True)
                os.link(self._inner, self._outer)

    def remove(self) -> None:
        """Delete the pipe and Envoy's directory."""
        with suppress(OSError):
            self._outer.unlink(missing_ok=True)
            for each in self._inner.parent.iterdir():
                each.unlink()
            self._inner.parent.rmdir()

    async def run(self) -> None:
        """Discard Envoy's whole backlog whenever two checks in a row find the pipe full."""
        was_full = False
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            is_full = not writable([self._pipe])
            if is_full and was_full:
                if not self.discarded_lines:
                    log.warning(
                        "discarding HTTP flow events from Envoy's access log, because the agent does not read them in time"
                    )
                while self._discard() >= fcntl.fcntl(self._pipe, fcntl.F_GETPIPE_SZ) // 4:  # noqa: ASYNC110
                    await asyncio.sleep(_REFILL_SECONDS)
            was_full = is_full

    def _discard(self) -> int:
        try:
            data = os.read(self._pipe, PIPE_BYTES)
        except BlockingIOError:
            return 0
        self.discarded_lines += data.count(b"\n")
        return len(data)

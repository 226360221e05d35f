"""Reads Envoy's access log, the source of HTTP flows. The loop is active only while the state
directory of ``cilia-proxy`` exists on the node.
"""

import asyncio
import errno
import fcntl
import logging
import os
import stat
import time
from collections.abc import Callable, Set
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import msgspec

from cilia.envoy.access_log import FLUSH_MILLISECONDS, MAX_LINE
from cilia.model.http.files import ACCESS_LOG, CONTROL_SOCKET, STATE_FILE, SYNC_SECONDS, Listener, ProxyStatus
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.files.directory_watch import DirectoryWatch
from services.agent.base.helper_process import read_socket
from services.agent.core.flows.http.requests import RequestFlows

CHECK_SECONDS: Final = 1.0
"""Delay before the pipe is opened again, after a failure or its removal."""
BURST_SECONDS: Final = 4.0
"""Throttling delay that may accumulate before the loop sleeps.

Above half of this value, allowed requests are only counted, because sleeping could fill the pipe
and lose denials.
"""
log = logging.getLogger(__name__)

POLL_SECONDS: Final = 5.0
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


class LogReader:
    """Passes the lines of the pipe to ``requests``. The supervisor runs ``run``.

    Args:
        share: Fraction of a CPU core that it uses at most.
    """

    def __init__(self, directory: Path, requests: RequestFlows, *, share: float) -> None:
        self._directory = directory
        self._requests = requests
        self._share = share
        self._secret_headers = SecretHeaders(directory / STATE_FILE)
        self._has_read = Wakeup()
        self.problem = ""

    async def run(self) -> None:
        """Read until cancelled."""
        with DirectoryWatch(self._directory) as watch:
            while True:
                self.problem = ""
                try:
                    if self._directory.exists():
                        with closing(LogPipe(self._directory / ACCESS_LOG)) as pipe:
                            await self._read(pipe, watch)
                except OSError as error:
                    self.problem = f"failed to read Envoy's access log, so there are no HTTP flows; will retry: {error}"
                if self.problem or self._directory.exists():
                    await asyncio.sleep(CHECK_SECONDS)
                else:
                    await watch.wait()

    def hidden_headers(self) -> Set[str] | None:
        """Return the headers that this node's rules take from secrets; None means all."""
        return self._secret_headers.names() if (self._directory / STATE_FILE).exists() else frozenset()

    async def count_discards(self) -> None:
        """Count the lines that never reached the agent, until cancelled."""
        await poll_discarded_lines(self._directory / CONTROL_SOCKET, self._has_read, self._requests.add_discarded)

    async def catch_up(self) -> None:
        """Give a running Envoy the time to log the requests that have ended."""
        if (self._directory / STATE_FILE).exists():
            await asyncio.sleep(1.5 * FLUSH_MILLISECONDS / 1000)

    async def _read(self, pipe: LogPipe, watch: DirectoryWatch) -> None:
        rested = 0.0
        while not pipe.is_removed:
            await watch.wait(or_readable=pipe.fileno())
            if lines := pipe.read():
                self._has_read.set()
                began, is_busy = time.thread_time(), rested - time.monotonic() > BURST_SECONDS / 2
                await self._requests.add(lines, self._secret_headers.names(), is_busy=is_busy)
                # The time includes other tasks that ran while names were fetched.
                owed = min((time.thread_time() - began) / self._share, BURST_SECONDS / 4)
                rested = max(rested, time.monotonic()) + owed
                await asyncio.sleep(max(rested - BURST_SECONDS - time.monotonic(), 0))


async def poll_discarded_lines(control_socket: Path, has_read: Wakeup, add: Callable[[int], None]) -> None:
    """Pass each increase of the number to ``add``, until cancelled. An idle log causes no work."""
    known = 0
    while True:
        await has_read.wait()
        await asyncio.sleep(POLL_SECONDS)
        try:
            response = await read_socket(control_socket, 2 * SYNC_SECONDS)
            total = msgspec.json.decode(response, type=ProxyStatus).discarded_flows
        except (OSError, msgspec.DecodeError) as error:
            log.debug("failed to get the number of discarded HTTP flows from cilia-proxy, will retry: %s", error)
            continue
        add(total - known if total >= known else total)  # a restarted cilia-proxy counts from 0
        known = total


# Finds the HTTP headers that policy rules take from secrets, so that flows can hide the values of
# those headers.


class _Rules(msgspec.Struct):
    """A ProxyState without its secrets."""

    listeners: tuple[Listener, ...] = ()


class SecretHeaders:
    """Reads the rules of all listeners from the state file, which is never behind Envoy.

    A name stays hidden until the agent restarts, because clients go on sending a secret after its
    rule is gone.
    """

    def __init__(self, state_file: Path) -> None:
        self._path = state_file
        self._version = (0, 0)
        self._names: set[str] = set()

    def names(self) -> Set[str] | None:
        """Return the names in lower case, or None if the rules cannot be read."""
        try:
            status = self._path.stat()
            if (version := (status.st_ino, status.st_mtime_ns)) != self._version:
                listeners = msgspec.json.decode(self._path.read_bytes(), type=_Rules).listeners
                rules = (http for each in listeners for rule in each.policy.rules for http in rule.http)
                self._names.update(header.name.lower() for rule in rules for header in rule.headers if header.secret)
                self._version = version
        except (OSError, msgspec.DecodeError) as error:
            log.debug("failed to read the HTTP rules, leaving all headers out of flows: %s", error)
            return None
        return self._names

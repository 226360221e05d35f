"""Runs one Envoy process, and watches it through its admin interface.

The sockets for xDS and the admin interface are files in the private directory, which is Envoy's
working directory.
"""

import asyncio
import ctypes
import os
import re
import signal
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Final
from urllib.parse import quote

import msgspec
from grpclib.server import Server

from cilia.runtime.concurrency.notify import finishes_within
from services.gateway.ads import Ads
from services.gateway.limits import Limits
from services.gateway.resources.startup import bootstrap

ADMIN_SOCKET: Final = "admin.sock"
XDS_SOCKET: Final = "xds.sock"
CHECK_SECONDS: Final = 2.0
UNREADY_MISSES: Final = 2
MAX_MISSES: Final = 6
"""Failed checks in a row after which Envoy is killed. Counting checks instead of seconds keeps a
pause of the supervisor from being blamed on Envoy.
"""
MAX_BUSY_CHECKS: Final = 30
"""Checks that Envoy may miss while its main thread works. A large change keeps all replicas busy at
the same time, but their workers go on serving.
"""
FLUSH_SECONDS: Final = 0.1
CHAIN_DRAIN_SECONDS: Final = 60
"""Time after which Envoy closes the connections of a changed or removed listener."""
_WATCHDOG: Final = {"miss_timeout": "10s", "megamiss_timeout": "10s"}
_WATCHDOGS: Final = {"main_thread_watchdog": _WATCHDOG, "worker_watchdog": _WATCHDOG | {"kill_timeout": "30s"}}
"""Envoy aborts if a worker hangs. The supervisor's checks reach only the main thread."""
_PR_SET_PDEATHSIG: Final = 1


class EnvoyFailed(Exception):
    """Envoy has ended, or must be replaced."""


def envoy_command(program: str, limits: Limits) -> list[str]:
    """Return Envoy's command line."""
    config = bootstrap(
        node_id="gateway",
        xds_socket=f"/proc/self/cwd/{XDS_SOCKET}",
        admin_socket=f"/proc/self/cwd/{ADMIN_SOCKET}",
        max_memory_mib=limits.memory_mib,
        max_connections=limits.connections,
    )
    return [
        program,
        *("--concurrency", str(limits.workers), "--disable-hot-restart"),
        "--reject-unknown-dynamic-fields",  # an ignored field could be a restriction
        *("--log-level", "error"),  # a warning about a rejected resource can quote a key
        *("--drain-strategy", "immediate", "--drain-time-s", str(CHAIN_DRAIN_SECONDS)),
        *("--file-flush-interval-msec", str(int(FLUSH_SECONDS * 1000))),
        *("--config-yaml", msgspec.json.encode(config | {"watchdogs": _WATCHDOGS}).decode()),
    ]


class Envoy:
    """A running Envoy.

    Attributes:
        output: Its standard output, which carries the access log.
        misses: Checks in a row that it did not answer.
    """

    def __init__(self, process: Popen[bytes], ads: Ads, directory: Path) -> None:
        self.ads = ads
        self.output = asyncio.StreamReader()
        self.ended = asyncio.Event()
        self.misses = 0
        self.version = ""
        self._process, self._admin = process, str(directory / ADMIN_SOCKET)

    async def request(self, line: str) -> bytes:
        """Return the admin interface's raw response to a method and path, or nothing."""
        with suppress(OSError):
            async with asyncio.timeout(CHECK_SECONDS):
                reader, writer = await asyncio.open_unix_connection(self._admin)
                with closing(writer):
                    writer.write(f"{line} HTTP/1.1\r\nHost: admin\r\nConnection: close\r\n\r\n".encode())
                    return await reader.read()
        return b""

    async def statistics(self, pattern: str) -> dict[str, int]:
        """Return the counters and gauges whose names match; empty if Envoy does not respond."""
        response = await self.request(f"GET /stats?filter={quote(pattern)}")
        return {name.decode(): int(value) for name, value in re.findall(rb"(?m)^(\S+\.\S+): (\d+)$", response)}

    async def read_version(self) -> None:
        """Ask Envoy for its version."""
        if found := re.search(rb'"version": *"\w*/([\w.-]+)/', await self.request("GET /server_info")):
            self.version = found[1].decode()

    async def watch(self, checked: Callable[[], None]) -> None:
        """Raise EnvoyFailed when Envoy ends or is frozen. Call ``checked`` after each check."""
        loop, pause, busy_checks = asyncio.get_running_loop(), CHECK_SECONDS, 0
        while not await finishes_within(pause, self.ended.wait()):
            began = loop.time()
            if await self.request("GET /ready"):
                self.misses = busy_checks = 0
            elif busy_checks < MAX_BUSY_CHECKS and self._is_busy():
                busy_checks += 1
            else:
                self.misses += 1
            if self.misses >= MAX_MISSES:
                raise EnvoyFailed("did not respond, and was killed")
            checked()
            pause = began + CHECK_SECONDS - loop.time()
        code = self._process.wait()
        raise EnvoyFailed(f"exited with code {code}" if code >= 0 else f"was ended by signal {-code}")

    def _is_busy(self) -> bool:
        """Return True if the main thread runs, or waits for a CPU or the disk."""
        with suppress(OSError):
            return Path(f"/proc/{self._process.pid}/stat").read_text().rpartition(") ")[2].startswith(("R", "D"))
        return False


def _tie_to_parent() -> None:
    """End with the supervisor, but not on a signal to their group, which must start a drain."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
    signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT))


@asynccontextmanager
async def run_envoy(command: Sequence[str], directory: Path) -> AsyncIterator[Envoy]:
    """Run Envoy for the block. It also ends if this process is killed. Raises OSError."""
    loop, ads = asyncio.get_running_loop(), Ads()
    async with AsyncExitStack() as stack:
        (directory / XDS_SOCKET).unlink(missing_ok=True)
        server = Server([ads])
        await server.start(sock=socket.create_server(str(directory / XDS_SOCKET), family=socket.AF_UNIX))
        stack.callback(server.close)
        process = Popen(command, stdin=DEVNULL, stdout=PIPE, cwd=directory, preexec_fn=_tie_to_parent)  # noqa: PLW1509 (no threads)
        stack.callback(process.wait)
        stack.callback(process.kill)
        envoy, pidfd = Envoy(process, ads, directory), os.pidfd_open(process.pid)
        stack.callback(os.close, pidfd)
        loop.add_reader(pidfd, envoy.ended.set)
        stack.callback(loop.remove_reader, pidfd)
        pipe, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(envoy.output), process.stdout)
        stack.callback(pipe.close)
        yield envoy

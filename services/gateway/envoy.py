"""Runs one Envoy process within its limits, and watches it through its admin interface.

The sockets for xDS and the admin interface are files in the private directory, which is Envoy's
working directory.
"""

import asyncio
import ctypes
import math
import os
import resource
import signal
import socket
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Final, NamedTuple

from cilia.envoy.admin import Admin, connect_unix
from cilia.envoy.processes import describe_exit
from cilia.envoy.xds.startup import command_line
from cilia.runtime.concurrency.notify import finishes_within
from services.gateway.ads import Ads
from services.gateway.config import Config
from services.gateway.resources.startup import STAT_PREFIX, bootstrap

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
CHAIN_DRAIN_SECONDS: Final = 60
_PR_SET_PDEATHSIG: Final = 1
CGROUP: Final = Path("/sys/fs/cgroup")
"""In a container, this is its own cgroup. On a host it is the root, which has no limits."""
DEFAULT_WORKERS: Final = 4
DEFAULT_MEMORY_MIB: Final = 1024
MIN_MEMORY_MIB: Final = 64
HEAP_SHARE: Final = 0.6
"""The rest is for Envoy's code, socket buffers and the supervisor."""
CONNECTIONS_PER_MIB: Final = 48


class Limits(NamedTuple):
    """What Envoy may use."""

    workers: int
    memory_mib: int
    connections: int


def find_limits(config: Config, cgroup: Path = CGROUP) -> Limits:
    """Return the limits. A client needs two descriptors, and a third remains for idle backends."""
    quota, memory = _read_numbers(cgroup / "cpu.max"), _read_numbers(cgroup / "memory.max")
    workers = min(len(os.sched_getaffinity(0)), math.ceil(quota[0] / quota[1]) if quota else DEFAULT_WORKERS)
    heap = max(int(memory[0] * HEAP_SHARE) >> 20, MIN_MEMORY_MIB) if memory else DEFAULT_MEMORY_MIB
    heap = config.max_memory_mib or heap
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    return Limits(config.workers or workers, heap, min(heap * CONNECTIONS_PER_MIB, max_files // 3))


def _read_numbers(path: Path) -> list[int]:
    try:
        return [int(word) for word in path.read_text().split()]
    except (OSError, ValueError):  # "max"
        return []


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
    return command_line(program, config, workers=limits.workers, drain_seconds=CHAIN_DRAIN_SECONDS)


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
        self.admin = Admin(partial(connect_unix, str(directory / ADMIN_SOCKET)), CHECK_SECONDS)
        self._process = process

    async def read_traffic(self) -> Counter[str]:
        """Return sums over all listeners, named like ``http.downstream_rq_active``."""
        found = await self.admin.statistics(r"downstream_|^server\.memory")
        return Counter({name.replace(f".{STAT_PREFIX}.", "."): value for name, value in found.items()})

    async def watch(self, checked: Callable[[], None]) -> None:
        """Raise EnvoyFailed when Envoy ends or is frozen. Call ``checked`` after each check."""
        loop, pause, busy_checks = asyncio.get_running_loop(), CHECK_SECONDS, 0
        while not await finishes_within(pause, self.ended.wait()):
            began = loop.time()
            if await self.admin.request("GET /ready"):
                self.misses = busy_checks = 0
            elif busy_checks < MAX_BUSY_CHECKS and self._is_busy():
                busy_checks += 1
            else:
                self.misses += 1
            if self.misses >= MAX_MISSES:
                raise EnvoyFailed("did not respond, and was killed")
            checked()
            pause = began + CHECK_SECONDS - loop.time()
        raise EnvoyFailed(describe_exit(self._process.wait()))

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
        await ads.start(socket.create_server(str(directory / XDS_SOCKET), family=socket.AF_UNIX))
        stack.callback(ads.close)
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

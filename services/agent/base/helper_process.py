"""Starts and queries the node's DNS and proxy components.

They run as detached processes, so that they keep serving while the agent restarts.
"""

import asyncio
import os
import sys
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from subprocess import DEVNULL, Popen
from typing import Final, TypeVar

import msgspec

from services.agent.base.config import Config
from services.agent.base.errors import AgentError

T = TypeVar("T")
RESTART_SECONDS: Final = 1.0


class HelperDown(AgentError):
    """A helper process cannot be queried. The message follows the process's name in a sentence."""


@dataclass
class HelperProcess:
    """A process that reads its configuration from ``directory``, and reports on a socket there."""

    module: str
    directory: Path
    config: Config
    needed_map: str
    """A pinned map without which the process cannot run."""
    may_start: bool
    """False if the process has its own systemd unit or container."""
    on_absent: Callable[[], None]
    """Cleans up after a killed process, before another one is started."""
    _child: Popen[bytes] | None = None
    _next_start: float = 0.0

    @property
    def has_child(self) -> bool:
        """Whether a process that this agent started is running."""
        return self._child is not None and self._child.poll() is None

    async def query(self, socket: str, seconds: float, decode: Callable[[bytes], T]) -> T:
        """Return the process's report, or raise HelperDown. Start the process if it is absent."""
        try:
            return decode(await read_socket(self.directory / socket, seconds))
        except (FileNotFoundError, ConnectionRefusedError):
            self.on_absent()
            raise HelperDown(self._start()) from None
        except (OSError, msgspec.DecodeError):
            raise HelperDown("does not respond; restart it") from None

    def _start(self) -> str:
        if not self.may_start:
            return f"is not running on {self.directory}; check its systemd unit, DaemonSet or container"
        has_datapath = Path(self.config.pin_directory, self.needed_map).exists()
        if has_datapath and not self.has_child and time.monotonic() >= self._next_start:
            self._next_start = time.monotonic() + RESTART_SECONDS
            command = [sys.executable, "-P", "-m", self.module, "--directory", str(self.directory)]
            command += ["--log-level", self.config.log.level, "--log-format", self.config.log.format]
            env = {name: value for name, value in os.environ.items() if name != "CILIA_CONFIG"}
            try:
                self._child = Popen(command, stdin=DEVNULL, env=env, cwd="/", start_new_session=True)
            except OSError as error:
                return f"failed to start: {error}"
        return "has not started; see the agent's log"


async def read_socket(path: Path, seconds: float) -> bytes:
    """Return all that a process writes to a client of its socket.

    Raises:
        OSError: It is not running, or does not respond in time.
    """
    descriptor = os.open(path.parent, os.O_PATH)  # a socket's path has at most 107 bytes
    try:
        async with asyncio.timeout(seconds):
            reader, writer = await asyncio.open_unix_connection(f"/proc/self/fd/{descriptor}/{path.name}")
            with closing(writer):
                return await reader.read()
    finally:
        os.close(descriptor)

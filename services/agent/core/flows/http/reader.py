"""Reads Envoy's access log, the source of HTTP flows. The loop is active only while the state
directory of ``cilia-proxy`` exists on the node.
"""

import asyncio
import time
from collections.abc import Set
from contextlib import closing
from pathlib import Path
from typing import Final

from cilia.envoy.access_log import FLUSH_MILLISECONDS
from cilia.model.http.files import ACCESS_LOG, CONTROL_SOCKET, STATE_FILE
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.files.directory_watch import DirectoryWatch
from services.agent.core.flows.http.discards import poll_discarded_lines
from services.agent.core.flows.http.pipe import LogPipe
from services.agent.core.flows.http.requests import RequestFlows
from services.agent.core.flows.http.secret_headers import SecretHeaders

CHECK_SECONDS: Final = 1.0
"""Delay before the pipe is opened again, after a failure or its removal."""
BURST_SECONDS: Final = 4.0
"""Throttling delay that may accumulate before the loop sleeps.

Above half of this value, allowed requests are only counted, because sleeping could fill the pipe
and lose denials.
"""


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

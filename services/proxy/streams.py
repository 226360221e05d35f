"""Asks a running Envoy for its open streams (:mod:`services.proxy.resources.stream_reports`).

Each stream reports itself from a timer of its worker thread. To know that the list is complete, the
supervisor waits one period, waits for a response from every worker, and then has Envoy write a
marker into the same log.
"""

import asyncio
import os
import re
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence, Set
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from cilia.envoy.access_log import PERIOD_SECONDS
from services.proxy.resources.stream_reports import OPEN_REQUESTS, RUNTIME_KEY, Stream, parse_stream

_TIMER_SLACK_SECONDS: Final = 0.02
_POLL_SECONDS: Final = 0.01
_READ_BYTES: Final = 1 << 16


class OpenStreams:
    """The reader of one Envoy's pipe. Methods raise OSError, and callers set a timeout.

    Args:
        ask: Sends a request to the admin interface, and returns the raw response or nothing.
        connect: Connects to the listener for markers.
    """

    def __init__(
        self, path: Path, *, workers: int, ask: Callable[[str], Awaitable[bytes]], connect: Callable[[], socket.socket]
    ) -> None:
        self._workers, self._ask, self._connect = workers, ask, connect
        self._is_reporting = True  # a previous supervisor may have died while it listed streams
        self._pipe = open(os.open(path, os.O_RDWR | os.O_NONBLOCK), "rb", buffering=0)  # noqa: SIM115

    def close(self) -> None:
        """Close the pipe."""
        self._pipe.close()

    async def read(self, listeners: Set[int], *, are_only_http: bool) -> set[Stream]:
        """Return the listeners' streams. Those that start during the call may be missing.

        Raises:
            ConnectionRefusedError: An earlier release started this Envoy, so it cannot report.
        """
        async with self._caught_up_workers() as workers:
            is_idle = are_only_http and listeners <= await self._idle_listeners()
            lines = [] if is_idle else await self._read_period(workers)
        return {each for each in map(parse_stream, lines) if each and each.listener in listeners}

    async def catch_up(self) -> None:
        """Wait until every worker has the resources that Envoy has acknowledged."""
        with suppress(ConnectionRefusedError):  # an earlier release started this Envoy
            async with self._caught_up_workers():
                pass

    @asynccontextmanager
    async def _caught_up_workers(self) -> AsyncIterator[Sequence[socket.socket]]:
        with ExitStack() as stack:
            workers = [stack.enter_context(self._connect()) for _ in range(self._workers)]
            await _catch_up(workers)
            yield workers
            for each in workers:  # Envoy must forget these, or it spreads the next ones unevenly
                each.shutdown(socket.SHUT_WR)
                await asyncio.get_running_loop().sock_recv(each, 1)

    async def stop_reports(self) -> None:
        """Turn the log off, unless it is known to be off."""
        if self._is_reporting and await self._ask(f"POST /runtime_modify?{RUNTIME_KEY}=0"):
            self._is_reporting = False

    async def _idle_listeners(self) -> set[int]:
        response = await self._ask(f"GET /stats?filter={OPEN_REQUESTS}")
        return set(map(int, re.findall(rf"http\.(\d+)\.{OPEN_REQUESTS}: 0\n".encode(), response)))

    async def _read_period(self, workers: Sequence[socket.socket]) -> list[bytes]:
        start, end = (f"{name}-{time.monotonic_ns()}" for name in ("start", "end"))
        await _request(workers[0], start)
        self._is_reporting = True
        if not (await self._ask(f"POST /runtime_modify?{RUNTIME_KEY}=100")).startswith(b"HTTP/1.1 200"):
            raise TimeoutError("Envoy's admin interface did not respond")
        await _catch_up(workers)
        await asyncio.sleep(PERIOD_SECONDS + _TIMER_SLACK_SECONDS)
        await _catch_up(workers)
        await _request(workers[0], end)
        await self.stop_reports()
        text, last = bytearray(), f"\n{end}\n".encode()
        while last not in text[-_READ_BYTES - len(last) :]:
            if self._pipe.closed:
                raise BrokenPipeError("Envoy has ended")
            text += (data := self._pipe.read(_READ_BYTES) or b"")
            await asyncio.sleep(0 if data else _POLL_SECONDS)
        return bytes(text).partition(f"{start}\n".encode())[2].partition(last)[0].split(b"\n")


async def _catch_up(workers: Sequence[socket.socket]) -> None:
    """Wait until each worker has handled the updates and timers that are due.

    A worker may answer a request before the other events of the same round, so it gets two.
    """
    for each in (*workers, *workers):
        await _request(each, "")


async def _request(worker: socket.socket, marker: str) -> None:
    header = f"Marker: {marker}\r\n" if marker else ""
    worker.send(f"HEAD / HTTP/1.1\r\nHost: markers\r\n{header}\r\n".encode())
    response = b""
    while not response.endswith(b"\r\n\r\n"):
        if not (data := await asyncio.get_running_loop().sock_recv(worker, _READ_BYTES)):
            raise ConnectionResetError("Envoy closed the connection")
        response += data

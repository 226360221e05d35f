"""Lists Envoy's open streams (:mod:`services.proxy.resources.stream_reports`), and resets those
that changed rules forbid, because Envoy checks a request only once.

Each stream reports itself from a timer of its worker thread. To know that the list is complete, the
supervisor waits one period, waits for a response from every worker, and then has Envoy write a
marker into the same log.
"""

import asyncio
import logging
import os
import socket
import time
from collections.abc import AsyncIterator, Callable, Collection, Sequence, Set
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from cilia.envoy.access_log import PERIOD_SECONDS
from cilia.envoy.admin import Admin
from cilia.kernel.datapath.system_calls import reset_connection
from services.proxy.configuration import Configuration
from services.proxy.process import EnvoyProcess, ends_of, listener_of
from services.proxy.resources.stream_reports import OPEN_REQUESTS, RUNTIME_KEY, AddressPort, Stream, parse_stream

log = logging.getLogger(__name__)

_TIMER_SLACK_SECONDS: Final = 0.02
_POLL_SECONDS: Final = 0.01
_READ_BYTES: Final = 1 << 16


class OpenStreams:
    """The reader of one Envoy's pipe. Methods raise OSError, and callers set a timeout.

    Args:
        connect: Connects to the listener for markers.
    """

    def __init__(self, path: Path, *, workers: int, admin: Admin, connect: Callable[[], socket.socket]) -> None:
        self._workers, self._admin, self._connect = workers, admin, connect
        self._is_reporting = True  # a previous supervisor may have died while it listed streams
        self._pipe = open(os.open(path, os.O_RDWR | os.O_NONBLOCK), "rb", buffering=0)  # noqa: SIM115

    def close(self) -> None:
        """Close the pipe."""
        self._pipe.close()

    async def read(self, listeners: Set[int], *, are_only_http: bool) -> set[Stream]:
        """Return the listeners' streams. Those that start during the call may be missing."""
        async with self._caught_up_workers() as workers:
            is_idle = are_only_http and await self._are_idle(listeners)
            lines = [] if is_idle else await self._read_period(workers)
        return {each for each in map(parse_stream, lines) if each and each.listener in listeners}

    async def catch_up(self) -> None:
        """Wait until every worker has the resources that Envoy has acknowledged."""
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
        if self._is_reporting and await self._admin.set_runtime(RUNTIME_KEY, 0):
            self._is_reporting = False

    async def _are_idle(self, listeners: Set[int]) -> bool:
        found = await self._admin.statistics(OPEN_REQUESTS)
        return all(found.get(f"http.{each}.{OPEN_REQUESTS}") == 0 for each in listeners)

    async def _read_period(self, workers: Sequence[socket.socket]) -> list[bytes]:
        start, end = (f"{name}-{time.monotonic_ns()}" for name in ("start", "end"))
        await _request(workers[0], start)
        self._is_reporting = True
        if not await self._admin.set_runtime(RUNTIME_KEY, 100):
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


async def revoke_streams(process: EnvoyProcess, configuration: Configuration, streams: OpenStreams) -> None:
    """Check the listeners that have lost grants, once Envoy has their rules. Raises OSError.

    An Envoy's record lists the grants under which it may have open streams. If a listener loses
    one, its streams are checked against its current rules. The record is on disk, so the next
    supervisor finishes an interrupted check.
    """
    withdrawn = configuration.withdrawn
    checked = {number: configuration.permissions(number) for number in withdrawn}
    # Envoy does not tell which CA verified a connection, so all of them end.
    closing = {number for number, each in checked.items() if each.has_lost_ca(withdrawn[number])}
    are_only_http = all(each.is_only_http for each in checked.values())
    # Envoy counts its open requests, which is cheaper than a scan of a busy Envoy's sockets.
    may_be_used = are_only_http or any(listener_of(each) in checked for each in process.tcp_sockets())
    found = await streams.read(checked.keys(), are_only_http=are_only_http) if may_be_used else set()
    forbidden = [each.sockets for each in found if not configuration.allows(each)]
    # Clients come first, so that none takes the end of its server's connection for a complete body.
    if count := _reset(process, {each[0] for each in forbidden}, closing):
        log.info("reset %d connections, because their HTTP or TLS rules have changed", count)
    _reset(process, {ends for each in forbidden for ends in each[1:]}, ())
    configuration.confirm(checked)


def _reset(process: EnvoyProcess, wanted: Set[tuple[AddressPort, AddressPort]], listeners: Collection[int]) -> int:
    """Reset some connections, and all connections of some listeners. Return their number."""
    count = 0
    for each in process.tcp_sockets() if wanted or listeners else ():
        if listener_of(each) in listeners or ends_of(each) in wanted:
            reset_connection(each.fileno())
            count += 1
    return count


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

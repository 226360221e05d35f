"""Manages grpclib's server connections so that their resources are released promptly.

grpclib's own server keeps finished calls in memory until ten more arrive. It also waits
indefinitely to write to a client that ignores pings, and buffers ping replies for a client that
never reads.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from grpclib import const, server
from grpclib.config import Configuration
from grpclib.exceptions import GRPCError
from grpclib.protocol import H2Protocol

from cilia.runtime.net.listener import accept

MAX_CONNECTIONS: Final = 512
MAX_PER_CLIENT: Final = 16
MAX_REQUEST_BYTES: Final = 32 << 10
ClientNamer = Callable[[Any], str]
"""Function that returns a client's name from its certificate, which may be None."""


@contextmanager
def bounded_requests(stream: Any) -> Iterator[None]:
    """Within this context, reject a call's oversized messages before they are read."""
    receive = stream._stream.recv_data

    async def receive_limited(size: int) -> Any:
        if size > MAX_REQUEST_BYTES:
            text = f"the request has {size} bytes; the limit is {MAX_REQUEST_BYTES}"
            raise GRPCError(const.Status.RESOURCE_EXHAUSTED, text)
        return await receive(size)

    stream._stream.recv_data = receive_limited
    try:
        yield
    finally:
        del stream._stream.recv_data


class _CallHandler(server.Handler):
    def accept(self, stream: Any, headers: Any, release_stream: Callable[[], Any]) -> None:
        def forget(_: object) -> None:
            self._tasks.pop(stream, None)
            release_stream()  # also if the call was reset before it started

        super().accept(stream, headers, lambda: None)
        self._tasks[stream].add_done_callback(forget)

    def cancel(self, stream: Any) -> None:
        if (task := self._tasks.pop(stream, None)) is not None:
            task.cancel()

    def close(self) -> None:
        for stream in [*self._tasks]:
            self.cancel(stream)


class _Connection(H2Protocol):
    transports: dict[asyncio.Transport, str]
    holder: ClientNamer | None

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self._transport, close = transport, self.connection.close

        def abort() -> None:
            transport.abort()
            close()

        self.connection.close = abort  # type: ignore[method-assign]
        own = self.transports[transport] = self.holder(transport.get_extra_info("peercert")) if self.holder else ""
        alike = [each for each, holder in self.transports.items() if holder == own]
        if len(alike) > (MAX_PER_CLIENT if self.holder else MAX_CONNECTIONS):
            ended = alike[0] if self.holder else transport
            del self.transports[ended]
            ended.abort()

    def pause_writing(self) -> None:
        super().pause_writing()
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        self._transport.resume_reading()
        super().resume_writing()

    def connection_lost(self, exc: BaseException | None) -> None:
        self.transports.pop(self._transport, None)
        del self.connection.close
        super().connection_lost(exc)


class Listener(server.Server):
    """A gRPC server with keepalive pings and connection limits.

    Args:
        methods: The handler of each request path.
        keepalive_seconds: Interval and timeout of the server's pings. Clients may ping at any rate.
        holder: Identifies clients. If it is given, each client may have MAX_PER_CLIENT connections,
            and a further connection closes that client's oldest. Otherwise, connections beyond a
            total of MAX_CONNECTIONS are refused.
    """

    def __init__(
        self, methods: Mapping[str, const.Handler], keepalive_seconds: float, holder: ClientNamer | None = None
    ) -> None:
        pings = Configuration(
            _keepalive_time=keepalive_seconds,
            _keepalive_timeout=keepalive_seconds,
            _keepalive_permit_without_calls=True,
            _http2_max_pings_without_data=0,
            _http2_min_sent_ping_interval_without_data=keepalive_seconds / 2,
            http2_connection_window_size=1 << 18,
            http2_stream_window_size=1 << 16,
        )
        super().__init__((), config=pings)
        self._mapping = dict(methods)
        self._transports: dict[asyncio.Transport, str] = {}
        self._holder = holder

    async def run(self, listening: socket.socket, tls: ssl.SSLContext | None) -> None:
        """Serve until cancelled, and then cut all connections."""
        try:
            await accept(listening, self._protocol_factory, tls)
        finally:
            for transport in [*self._transports]:
                transport.abort()

    def _protocol_factory(self) -> H2Protocol:
        connection = _Connection(
            _CallHandler(self._mapping, self._codec, None, self.__dispatch__), self._config, self._h2_config
        )
        connection.transports, connection.holder = self._transports, self._holder
        return connection

"""The gRPC server for Hubble's API, built on grpclib.

It avoids grpcio, the library of the etcd client, which spends about 100 us passing each message
through a thread. This server sends many messages in one write. Such writes and the request size
limit use grpclib's private API, so grpclib's version is pinned.
"""

import asyncio
import logging
import socket
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from google.protobuf.message import DecodeError
from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError
from grpclib.reflection.service import ServerReflection

from cilia.flows.hubble.connections import Listener, bounded_requests
from cilia.flows.hubble.schema import POOL, Proto, message_class
from cilia.runtime.errors import BadInput, Unavailable, Unknown

Replies = AsyncGenerator[Sequence[Proto], None]
"""The response messages of a method, in batches. They may already be serialised."""
Method = Callable[[Proto], Replies]
Services = Mapping[str, Mapping[str, Method]]

MAX_CALLS: Final = 256
WRITE_BYTES: Final = 128 << 10
"""Maximum size of one write, which is buffered if the client does not read."""
MIN_FRAME_BYTES: Final = 16 << 10
"""Size of a frame that every HTTP/2 client accepts."""
ERROR_STATUSES: Final[dict[type[Exception], Status]] = {
    BadInput: Status.INVALID_ARGUMENT,
    DecodeError: Status.INVALID_ARGUMENT,
    Unknown: Status.NOT_FOUND,
    Unavailable: Status.UNAVAILABLE,
}


@dataclass(frozen=True, slots=True)
class Prefixed:
    """The parts of any number of serialised messages, each message after its gRPC prefix."""

    parts: Sequence[bytes]


@dataclass(frozen=True)
class _Service:
    handlers: Mapping[str, Handler]

    def __mapping__(self) -> Mapping[str, Handler]:
        return self.handlers


class GrpcServer:
    """Serves gRPC services and server reflection. ``calls`` counts the calls in progress.

    Args:
        refusal: Takes a client's certificate, or None. Returns the reason to reject the client, or
            an empty string. It is called again before each batch of a stream.
        keepalive_seconds: Interval between pings.
    """

    def __init__(
        self, services: Services, refusal: Callable[[Any], str] = lambda _: "", keepalive_seconds: float = 30.0
    ) -> None:
        self._services = services
        self._refusal = refusal
        self._keepalive_seconds = keepalive_seconds
        self.calls = 0

    async def serve(self, listening: socket.socket, tls: ssl.SSLContext | None) -> None:
        """Serve until cancelled."""
        logging.getLogger("grpclib").setLevel(logging.WARNING)  # it logs every disconnect
        ours = [
            _Service(dict(self._handler(name, *each) for each in some.items())) for name, some in self._services.items()
        ]
        guarded = {
            path: handler._replace(func=partial(self._guard_call, handler.func))
            for service in ServerReflection.extend(ours, pool=POOL)
            for path, handler in service.__mapping__().items()
        }
        await Listener(guarded, self._keepalive_seconds).run(listening, tls)

    async def serve_unix(self, path: Path, tls: ssl.SSLContext | None = None) -> None:
        """Serve on a Unix socket with mode 0600 until cancelled. An existing socket is replaced."""
        with _private_socket(path) as bound:
            await self.serve(bound, tls)

    def _handler(self, service: str, name: str, method: Method) -> tuple[str, Handler]:
        declared = POOL.FindServiceByName(service).methods_by_name[name]
        request, reply = message_class(declared.input_type.full_name), message_class(declared.output_type.full_name)
        # On the wire, a unary response is the same as a stream of one message.
        return f"/{service}/{name}", Handler(partial(self._respond, method), Cardinality.UNARY_STREAM, request, reply)

    async def _guard_call(self, answer: Callable[[Any], Awaitable[None]], stream: Any) -> None:
        self._authorize(stream)
        if self.calls >= MAX_CALLS:
            raise GRPCError(Status.RESOURCE_EXHAUSTED, f"the limit of {MAX_CALLS} concurrent gRPC calls is reached")
        self.calls += 1
        try:
            with bounded_requests(stream):
                await answer(stream)
        except tuple(ERROR_STATUSES) as error:
            status = next(status for kind, status in ERROR_STATUSES.items() if isinstance(error, kind))
            raise GRPCError(status, str(error)[:1000]) from error
        finally:
            self.calls -= 1

    def _authorize(self, stream: Any) -> None:
        if reason := self._refusal(stream.peer.cert()):
            raise GRPCError(Status.PERMISSION_DENIED, reason)

    async def _respond(self, method: Method, stream: Any) -> None:
        request = await stream.recv_message()
        if request is None:
            raise BadInput("request", "the gRPC call contains no request message")
        await stream.send_initial_metadata()  # the client waits for it, to compare versions
        async with aclosing(method(request)) as replies:
            async for messages in replies:
                self._authorize(stream)
                if messages:
                    await _send(stream._stream, _with_prefixes(messages))
                await asyncio.sleep(0)


def _with_prefixes(messages: Sequence[Proto]) -> bytes:
    """Join messages, each after gRPC's prefix: a zero byte for no compression, and the length."""
    parts = list[bytes]()
    for each in messages:
        if isinstance(each, Prefixed):
            parts += each.parts
        else:
            packed = each if isinstance(each, bytes) else each.SerializeToString()
            parts += len(packed).to_bytes(5), packed
    return b"".join(parts)


async def _send(stream: Any, data: bytes) -> None:
    """Send data on an HTTP/2 stream, with several frames in each write.

    grpclib makes a system call and several copies for each frame of 16 KiB. Here it sends only one
    frame, for which it waits until the client reads and checks that the stream is open. The next
    frames that fit into the client's window are written directly.
    """
    connection, view, at = stream._h2_connection, memoryview(data), 0
    while at < len(data):
        first = view[at : at + MIN_FRAME_BYTES]
        await stream.send_data(first)
        at += len(first)
        rest = view[at : at + max(0, min(connection.local_flow_control_window(stream.id), WRITE_BYTES))]
        if rest:
            connection.outbound_flow_control_window -= len(rest)
            connection.streams[stream.id].outbound_flow_control_window -= len(rest)
            stream._transport.write(_data_frames(stream.id, rest))
            at += len(rest)


def _data_frames(stream_id: int, data: memoryview) -> bytes:
    """Return DATA frames without flags (RFC 9113, 6.1)."""
    parts = list[bytes | memoryview]()
    for at in range(0, len(data), MIN_FRAME_BYTES):
        payload = data[at : at + MIN_FRAME_BYTES]
        parts += len(payload).to_bytes(3) + stream_id.to_bytes(6), payload
    return b"".join(parts)


@contextmanager
def _private_socket(path: Path) -> Iterator[socket.socket]:
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    if path.is_socket():
        path.unlink()
    with socket.socket(socket.AF_UNIX) as bound:
        bound.bind(str(path))
        try:
            path.chmod(0o600)  # no race: clients cannot connect before listen()
            bound.listen()
            yield bound
        finally:
            path.unlink(missing_ok=True)

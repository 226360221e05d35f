"""Forwards a published TCP or UDP port to a container, as docker-proxy does."""

import asyncio
import errno
import socket
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from typing import Any, Final, NamedTuple

from services.docker.desired import Port

CONNECT_SECONDS: Final = 5.0
READ_BYTES: Final = 1 << 18
MAX_UDP_CLIENTS: Final = 1024
"""Clients per UDP port. A further client replaces the one that has been silent for longest."""
_IP_PKTINFO: Final = 8  # linux/in.h


class Forwarding(NamedTuple):
    """An open host port, and the function that closes it."""

    port: int
    close: Callable[[], None]


async def forward_port(port: Port, address: str, candidates: Iterable[int]) -> Forwarding:
    """Start forwarding from the first host port among ``candidates`` that is free.

    Raises:
        OSError: No such port can be opened.
    """
    listener, target = _bind_any(port, candidates), (address, port.target)
    chosen = listener.getsockname()[1]
    if port.protocol == "udp":
        return Forwarding(chosen, _UdpProxy(listener, target).close)
    connections: set[asyncio.Task[None]] = set()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.add(task := asyncio.create_task(_forward_connection(reader, writer, target)))
        task.add_done_callback(connections.discard)

    def close() -> None:
        server.close()
        for task in connections:
            task.cancel()

    server = await asyncio.start_server(accept, sock=listener, backlog=socket.SOMAXCONN)
    return Forwarding(chosen, close)


def _bind_any(port: Port, candidates: Iterable[int]) -> socket.socket:
    *preferred, last = candidates
    for number in preferred:
        try:
            return _bind(port._replace(port=number))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return _bind(port._replace(port=last))


def _bind(port: Port) -> socket.socket:
    is_ipv6 = ":" in port.host if port.host else socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
    if port.protocol == "tcp":
        listener = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)  # so asyncio sets TCP_NODELAY
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    else:
        listener = socket.socket(family, socket.SOCK_DGRAM)
        # A reply must come from the address that the client sent to.
        level, option = (socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO) if is_ipv6 else (socket.IPPROTO_IP, _IP_PKTINFO)
        listener.setsockopt(level, option, 1)
    try:
        if is_ipv6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, bool(port.host))
        listener.bind((port.host, port.port))
        if port.protocol == "tcp":
            listener.listen()  # with SO_REUSEADDR, only this reserves the port
    except OSError:
        listener.close()
        raise
    listener.setblocking(False)
    return listener


async def _forward_connection(
    reader: asyncio.StreamReader, client: asyncio.StreamWriter, target: tuple[str, int]
) -> None:
    with closing(client), suppress(OSError):
        async with asyncio.timeout(CONNECT_SECONDS):
            responses, server = await asyncio.open_connection(*target)
        with closing(server):
            await asyncio.gather(_copy_stream(reader, server), _copy_stream(responses, client))


async def _copy_stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(READ_BYTES):
        writer.write(data)
        await writer.drain()
    writer.write_eof()  # the other direction stays open


class _UdpProxy:
    """Gives each client its own socket to the container, so that replies find their way back."""

    def __init__(self, listener: socket.socket, target: tuple[str, int]) -> None:
        self._listener = listener
        self._target = target
        self._clients: dict[Any, socket.socket] = {}
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(listener, self._forward)

    def close(self) -> None:
        for each in (self._listener, *self._clients.values()):
            self._close(each)

    def _close(self, opened: socket.socket) -> None:
        self._loop.remove_reader(opened)
        opened.close()

    def _forward(self) -> None:
        with suppress(OSError):  # the datagram is dropped
            data, destination, _, client = self._listener.recvmsg(1 << 16, 64)
            upstream = self._clients.pop(client, None)
            if upstream is None:
                if len(self._clients) >= MAX_UDP_CLIENTS:
                    self._close(self._clients.pop(next(iter(self._clients))))
                upstream = self._connect()
                self._loop.add_reader(upstream, self._forward_reply, upstream, destination, client)
            self._clients[client] = upstream
            upstream.send(data)

    def _connect(self) -> socket.socket:
        upstream = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            upstream.connect(self._target)
        except OSError:
            upstream.close()
            raise
        return upstream

    def _forward_reply(self, upstream: socket.socket, source: list[tuple[int, int, bytes]], client: Any) -> None:
        with suppress(OSError):
            self._listener.sendmsg([upstream.recv(1 << 16)], source, 0, client)

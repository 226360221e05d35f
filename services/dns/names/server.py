"""Serves DNS queries on the UDP and TCP sockets of the node's resolver.

The zone files are checked for changes only when queries arrive, so an idle resolver does no work.
"""

import asyncio
import socket
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any, Final

from cilia.model.dns.message import (
    EDNS_UDP_BYTES,
    HEADER_BYTES,
    OPCODE,
    MalformedMessage,
    Message,
    Rcode,
    RecordType,
    build,
    make_response,
    parse,
)
from cilia.model.dns.views import decode_view
from cilia.model.dns.zone import REFRESH_SECONDS, ResolverSettings
from cilia.runtime.concurrency.notify import wait_readable
from services.dns.names.upstream import MAX_MESSAGE_BYTES, Upstreams, read_framed
from services.dns.names.zone import Zone

DRAIN_SECONDS: Final = 1.0
IDLE_SECONDS: Final = 10.0
MAX_FORWARDS, MAX_CLIENT_FORWARDS = 1024, 256
MAX_CONNECTIONS, MAX_CLIENT_CONNECTIONS = 512, 64
MAX_CACHED: Final = 32_768
MAX_CACHED_QUERY_BYTES: Final = 160
MAX_QUERY_BYTES: Final = 4096
BATCH_SIZE: Final = 256
"""Datagrams that are read before other sockets get a turn."""


class _ClientTasks:
    """Running tasks, with a limit for each client and one for all."""

    def __init__(self, limit: int, client_limit: int) -> None:
        self._limit, self._client_limit = limit, client_limit
        self._clients: dict[asyncio.Task[None], str] = {}
        self._counts = Counter[str]()

    def has_capacity(self, client: str) -> bool:
        return len(self._clients) < self._limit and self._counts[client] < self._client_limit

    def start(self, client: str, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._clients[task] = client
        self._counts[client] += 1
        task.add_done_callback(self._forget)

    async def wait(self, seconds: float) -> None:
        if self._clients:
            await asyncio.wait(self._clients, timeout=seconds)

    def cancel(self) -> None:
        for task in self._clients:
            task.cancel()

    def _forget(self, task: asyncio.Task[None]) -> None:
        client = self._clients.pop(task)
        self._counts[client] -= 1
        if not self._counts[client]:
            del self._counts[client]


class Resolver:
    """Answers the cluster's names, and forwards all others. ``directory`` has ``names.json``."""

    def __init__(self, directory: Path, settings: ResolverSettings) -> None:
        self._zone = Zone(directory, settings.domain)
        self._upstreams = Upstreams(settings)
        self._own = settings.addresses
        self._networks = [*map(ip_network, settings.clients + settings.addresses)]
        self._is_client = lru_cache(4096)(self._is_in_networks)
        self._cache: dict[tuple[bytes, bytes], bytes] = {}
        """UDP responses from the zone by the client's view and the query, both without the ID."""
        self._refresh_at = 0.0
        self._forwards = _ClientTasks(MAX_FORWARDS, MAX_CLIENT_FORWARDS)
        self._connections = _ClientTasks(MAX_CONNECTIONS, MAX_CLIENT_CONNECTIONS)

    async def serve(self, sockets: Iterable[socket.socket], warn: Callable[[str], None]) -> None:
        """Serve until cancelled. The sockets must be non-blocking, and stay open.

        Args:
            warn: Gets the problem of the upstream servers, or an empty string when it has ended.
        """
        self._refresh()
        try:
            async with asyncio.TaskGroup() as group:
                for each in sockets:
                    group.create_task(self._serve_udp(each) if each.type == socket.SOCK_DGRAM else self._accept(each))
                await self._upstreams.watch(warn)
        finally:
            await self._forwards.wait(DRAIN_SECONDS)
            self._forwards.cancel()
            self._connections.cancel()

    def _is_in_networks(self, client: str) -> bool:
        address = ip_address(client)
        return any(address in network for network in self._networks)

    def _refresh(self) -> None:
        if time.monotonic() >= self._refresh_at:
            if self._zone.refresh():
                self._cache.clear()
            self._refresh_at = time.monotonic() + REFRESH_SECONDS

    def _resolve_locally(self, wire: bytes, view: bytes, *, is_tcp: bool) -> bytes | Message:
        """Return the response, or the query to forward, or empty bytes if the input is not a
        query.
        """
        if len(wire) < HEADER_BYTES or wire[2] & 0x80:
            return b""
        try:
            query = parse(wire[:MAX_QUERY_BYTES])
        except MalformedMessage:
            return wire[:2] + bytes((wire[2] & 0x79 | 0x80, Rcode.FORMERR)) + bytes(8)  # keeps the opcode and RD
        if query.flags & OPCODE:
            return _error_response(query, Rcode.NOTIMP)
        if query.edns_version:
            return _error_response(query, Rcode.BADVERS)
        if query.question.type in (RecordType.AXFR, RecordType.IXFR):
            return _error_response(query, Rcode.REFUSED)
        max_bytes = MAX_MESSAGE_BYTES if is_tcp else min(query.udp_bytes, EDNS_UDP_BYTES)
        return self._zone.answer(query, max_bytes, decode_view(view) if view else None) or query

    async def _forward(self, wire: bytes, query: Message, client: str, *, is_tcp: bool) -> bytes:
        # The node's own DNS server may be our upstream, so forwarding its queries could loop.
        if client in self._own or not self._upstreams.servers():
            return _error_response(query, Rcode.REFUSED)
        return await self._upstreams.forward(wire, is_tcp=is_tcp) or _error_response(query, Rcode.SERVFAIL)

    async def _serve_udp(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        loop.add_reader(listener.fileno(), self._receive, listener)
        try:
            await asyncio.Event().wait()
        finally:
            loop.remove_reader(listener.fileno())

    def _receive(self, listener: socket.socket) -> None:
        self._refresh()
        with suppress(OSError):  # the queue is empty, or a client is unreachable
            for _ in range(BATCH_SIZE):
                wire, peer = listener.recvfrom(MAX_QUERY_BYTES)
                if not self._is_client(peer[0]):
                    continue
                if cached := self._cache.get((self._zone.view_of(peer[0]), wire[2:])):
                    listener.sendto(wire[:2] + cached, peer)
                else:
                    self._respond(listener, wire, peer)

    def _respond(self, listener: socket.socket, wire: bytes, peer: tuple[str, int]) -> None:
        view = self._zone.view_of(peer[0])
        result = self._resolve_locally(wire, view, is_tcp=False)
        if isinstance(result, Message):
            if self._forwards.has_capacity(peer[0]):
                self._forwards.start(peer[0], self._forward_udp(listener, wire, result, peer))
            else:
                listener.sendto(_error_response(result, Rcode.SERVFAIL), peer)
        elif result:
            if len(self._cache) >= MAX_CACHED:
                self._cache.clear()
            # Several answer records need a new order for each query.
            if int.from_bytes(result[6:8]) <= 1 and len(wire) <= MAX_CACHED_QUERY_BYTES:
                self._cache[view, wire[2:]] = result[2:]
            listener.sendto(result, peer)

    async def _forward_udp(self, listener: socket.socket, wire: bytes, query: Message, peer: tuple[str, int]) -> None:
        with suppress(OSError):
            listener.sendto(await self._forward(wire, query, peer[0], is_tcp=False), peer)

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            await wait_readable(listener)
            with suppress(OSError):
                connection, (client, *_) = listener.accept()
                if self._is_client(client) and self._connections.has_capacity(client):
                    self._connections.start(client, self._serve_connection(connection, client))
                else:
                    connection.close()

    async def _serve_connection(self, connection: socket.socket, client: str) -> None:
        with suppress(OSError, EOFError):
            reader, writer = await asyncio.open_connection(sock=connection)
            writer.transport.set_write_buffer_limits(0)  # so that the abort loses no response
            try:
                while True:
                    async with asyncio.timeout(IDLE_SECONDS):
                        await writer.drain()
                        wire = await read_framed(reader)
                    self._refresh()
                    view = self._zone.view_of(client)
                    if isinstance(result := self._resolve_locally(wire, view, is_tcp=True), Message):
                        result = await self._forward(wire, result, client, is_tcp=True)
                    if not result or writer.is_closing():
                        return
                    writer.write(len(result).to_bytes(2) + result)
                    await asyncio.sleep(0)  # pipelined queries must not starve other clients
            finally:
                writer.transport.abort()


def _error_response(query: Message, rcode: Rcode) -> bytes:
    return build(make_response(query, rcode))

"""Forwards queries to the node's DNS servers, without a cache.

Each attempt has its own socket and ID, so that answers are hard to forge (RFC 5452). A query uses
the client's transport, and the client gets the server's answer unchanged but for the ID.
"""

import asyncio
import logging
import os
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from cilia.model.dns.message import RESPONSE, MalformedMessage, Message, Question, Rcode, RecordType, build, parse_head
from cilia.model.dns.resolv_conf import DNS_PORT, MAX_SERVERS, Server, parse_resolv_conf, read_text
from cilia.model.dns.zone import ResolverSettings

log = logging.getLogger(__name__)

MAX_MESSAGE_BYTES: Final = 65_535
NEXT_SERVER_SECONDS: Final = 0.5
"""Time without an answer after which the next server is asked too."""
LAST_SERVER_SECONDS: Final = 3.0
PREFERENCE_SECONDS: Final = 30.0
"""Time for which a server is asked first after the first one has timed out."""
REREAD_SECONDS: Final = 1.0
PROBE_SECONDS: Final = 3.0
_PROBE: Final = build(Message(0, 0, Question(b"\0", RecordType.NS)))
"""A query that needs no recursion. Any response shows that a server is alive."""


class Upstreams:
    """The servers for all names outside the cluster."""

    def __init__(self, settings: ResolverSettings) -> None:
        self._file = settings.resolv_conf
        self._own = {(address, port) for address in settings.addresses for port in (DNS_PORT, settings.port)}
        self._servers = [each for each in settings.upstreams if each not in self._own]
        self._reread_at = self._preferred_until = 0.0
        self._preferred: Server | None = None
        self._problem = ""
        self._is_silent = asyncio.Event()

    async def watch(self, warn: Callable[[str], None]) -> None:
        """Report while no server responds, until cancelled.

        A slow domain also leaves queries unanswered, so such a query only starts the probes.
        """
        while True:
            warn("")
            await self._is_silent.wait()
            await asyncio.sleep(PROBE_SECONDS)
            while self._is_silent.is_set() and not await self.forward(_PROBE, is_tcp=False):
                servers = ", ".join(f"{address} port {port}" for address, port in self._servers)
                warn(
                    f"no upstream DNS server responds ({servers}), so names outside the cluster do not resolve; "
                    f"check them, or {self._file or 'the setting names.upstreams'}"
                )
                await asyncio.sleep(PROBE_SECONDS)

    def servers(self) -> list[Server]:
        """Return the servers in the order in which they are asked."""
        now = time.monotonic()
        if self._file and now >= self._reread_at:
            self._reread_at = now + REREAD_SECONDS
            self._read_file()
        return sorted(self._servers, key=lambda each: now < self._preferred_until and each != self._preferred)

    async def forward(self, query: bytes, *, is_tcp: bool) -> bytes | None:
        """Return the first answer. SERVFAIL and REFUSED count only if all servers fail."""
        answer = await self._ask_servers(query, is_tcp)
        (self._is_silent.clear if answer else self._is_silent.set)()
        return answer

    async def _ask_servers(self, query: bytes, is_tcp: bool) -> bytes | None:
        waiting, failure = self.servers(), None
        attempts: dict[asyncio.Task[bytes | None], Server] = {}
        try:
            while waiting or attempts:
                if waiting:
                    server = waiting.pop(0)
                    attempts[asyncio.create_task(_exchange(server, query, is_tcp))] = server
                seconds = NEXT_SERVER_SECONDS if waiting else LAST_SERVER_SECONDS
                done, _ = await asyncio.wait(attempts, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
                if not (done or waiting):
                    break
                for attempt in done:
                    server, answer = attempts.pop(attempt), attempt.result()
                    if answer and answer[3] & 0xF not in (Rcode.SERVFAIL, Rcode.REFUSED):
                        if attempts:
                            self._preferred, self._preferred_until = server, time.monotonic() + PREFERENCE_SECONDS
                        return answer
                    failure = answer or failure
        finally:
            for attempt in attempts:
                attempt.cancel()
        return failure

    def _read_file(self) -> None:
        """Keep the previous servers while the file has none, because it may be half written."""
        try:
            listed = [(each, DNS_PORT) for each in parse_resolv_conf(read_text(Path(self._file))).nameservers]
            found = [each for each in listed if each not in self._own][:MAX_SERVERS]
            self._servers, problem = (
                found or self._servers,
                "" if found else "the file lists no server other than this resolver",
            )
        except OSError as error:
            problem = str(error.strerror)
        if problem and problem != self._problem:
            log.warning("failed to find upstream DNS servers in %s: %s", self._file, problem)
        self._problem = problem


async def read_framed(reader: asyncio.StreamReader) -> bytes:
    """Read one message from a TCP connection."""
    return await reader.readexactly(int.from_bytes(await reader.readexactly(2)))


async def _exchange(server: Server, query: bytes, is_tcp: bool) -> bytes | None:
    with suppress(OSError, EOFError):
        answer = await (_exchange_tcp if is_tcp else _exchange_udp)(server, os.urandom(2) + query[2:])
        return query[:2] + answer[2:]
    return None


async def _exchange_udp(server: Server, query: bytes) -> bytes:
    family, *_, address = socket.getaddrinfo(*server, flags=socket.AI_NUMERICHOST)[0]  # keeps an IPv6 zone
    with socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as opened:
        opened.connect(address)
        opened.send(query)
        while not _matches(answer := await asyncio.get_running_loop().sock_recv(opened, MAX_MESSAGE_BYTES), query):
            pass
        return answer


async def _exchange_tcp(server: Server, query: bytes) -> bytes:
    reader, writer = await asyncio.open_connection(*server)
    with closing(writer):
        writer.write(len(query).to_bytes(2) + query)
        if not _matches(answer := await read_framed(reader), query):
            raise ConnectionError("the upstream DNS server's answer does not match the query")
        return answer


def _matches(answer: bytes, query: bytes) -> bool:
    try:
        (_, flags, answered), (_, _, requested) = parse_head(answer), parse_head(query)
    except MalformedMessage:
        return False
    is_same = answered.name.lower() == requested.name.lower() and answered[1:] == requested[1:]
    return answer[:2] == query[:2] and bool(flags & RESPONSE) and is_same

"""A DNS-over-TCP client and server, for tests that control the content and order of messages."""

import asyncio
import socket
from typing import Final

import dns.message
import dns.rrset

PATIENCE_SECONDS: Final = 20.0


def query(name: str, kind: str = "A", number: int = 1) -> bytes:
    """Return a query with EDNS and the ID ``number``."""
    return dns.message.make_query(name, kind, id=number, use_edns=True).to_wire()


def answer(asked: bytes, *addresses: str, aliases: int = 0) -> bytes:
    """Return a response with these addresses, at the end of a chain of ``aliases`` CNAMEs."""
    response = dns.message.make_response(dns.message.from_wire(asked))
    name = response.question[0].name.to_text()
    for index in range(aliases):
        response.answer.append(dns.rrset.from_text(name, 100 + index, "IN", "CNAME", name := f"alias{index}.test."))
    for address in addresses:
        response.answer.append(dns.rrset.from_text(name, 300, "IN", "AAAA" if ":" in address else "A", address))
    return response.to_wire(max_size=65535)


def id_and_rcode(wire: bytes) -> tuple[int, int]:
    """Return a response's ID and code."""
    response = dns.message.from_wire(wire)
    return response.id, response.rcode()


def frame(*messages: bytes) -> bytes:
    """Return messages as they appear in a TCP stream."""
    return b"".join(len(message).to_bytes(2) + message for message in messages)


class Stream:
    """One end of a connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self.writer = reader, writer

    def send(self, *messages: bytes) -> None:
        """Send messages in one write."""
        self.writer.write(frame(*messages))

    async def receive(self, seconds: float = PATIENCE_SECONDS) -> bytes:
        """Return the next message, or no bytes if the connection closed. Raises TimeoutError."""
        try:
            async with asyncio.timeout(seconds):
                return await self._reader.readexactly(int.from_bytes(await self._reader.readexactly(2)))
        except (asyncio.IncompleteReadError, ConnectionError):
            return b""


class Streams:
    """Opens the connections of a test, and closes them at its end."""

    def __init__(self) -> None:
        self._streams: list[Stream] = []

    async def connect(self, opened: socket.socket, address: str, port: int) -> Stream:
        """Connect a socket and take it over."""
        opened.setblocking(False)
        try:
            await asyncio.wait_for(asyncio.get_running_loop().sock_connect(opened, (address, port)), PATIENCE_SECONDS)
        except BaseException:
            opened.close()
            raise
        return await self._adopt(opened)

    async def accept(self, listener: socket.socket) -> Stream:
        """Return the server's end of the next connection."""
        listener.setblocking(False)
        accepted, _ = await asyncio.wait_for(asyncio.get_running_loop().sock_accept(listener), PATIENCE_SECONDS)
        return await self._adopt(accepted)

    async def aclose(self) -> None:
        """Close all connections."""
        while self._streams:
            self._streams.pop().writer.close()
        await asyncio.sleep(0)

    async def _adopt(self, opened: socket.socket) -> Stream:
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._streams.append(stream := Stream(*await asyncio.open_connection(sock=opened)))
        return stream

"""Minimal DNS and HTTP clients and servers, for testing DNS rules and HTTP rules.

The servers never refuse a request, so a refusal shows that a rule has denied it.
"""

import asyncio
import secrets
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from ipaddress import ip_address
from typing import Final
from urllib.parse import quote

from cilia.kernel.reach.attempts import Outcome, try_exchange
from cilia.kernel.reach.sockets import Client
from cilia.model.dns.message import (
    Message,
    Question,
    Rcode,
    Record,
    RecordType,
    build,
    encode_name,
    make_response,
    name_text,
    parse,
)

LOOKUP_DENIED: Final = "the lookup was denied"
REQUEST_DENIED: Final = "the response has the status 403"
TTL_SECONDS: Final = 60
CONNECTION_SECONDS: Final = 10.0


def name_for(address: str, domain: str) -> str:
    """Return a name in a domain that the DNS server resolves to an address."""
    return f"{ip_address(address).packed.hex()}.{domain}"


def answer_query(wire: bytes, _sender: object = None) -> bytes:
    """Return the answer to a query for a name of :func:`name_for`; no bytes for anything else."""
    try:
        query = parse(wire)
        return build(make_response(query, answers=[_record_of(query.question.name)]))
    except ValueError:
        return b""


async def answer_tcp_query(reader: asyncio.StreamReader) -> bytes:
    """Read a DNS query from a connection, and return its answer."""
    answer = answer_query(await reader.readexactly(int.from_bytes(await reader.readexactly(2))))
    return len(answer).to_bytes(2) + answer


async def answer_request(reader: asyncio.StreamReader) -> bytes:
    """Read an HTTP request from a connection, and return its response."""
    await reader.readuntil(b"\r\n\r\n")
    return b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


async def serve_tcp(
    listening: socket.socket, answer: Callable[[asyncio.StreamReader], Awaitable[bytes]]
) -> "asyncio.Server":
    """Answer one request on each connection to a socket."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, EOFError, asyncio.LimitOverrunError):
            async with asyncio.timeout(CONNECTION_SECONDS):
                writer.write(await answer(reader))

    return await asyncio.start_server(serve, sock=listening)


async def try_lookup(client: Client, server: tuple[str, int], name: str, *, is_tcp: bool, seconds: float) -> Outcome:
    """Look up a name of :func:`name_for`, and verify the answer. Other names raise ValueError."""
    kind = socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM
    return await try_exchange(client, kind, server, partial(_look_up, _record_of(encode_name(name))), seconds)


async def try_http(client: Client, server: tuple[str, int], path: str, *, seconds: float) -> Outcome:
    """Request a path, and expect the status 200."""
    return await try_exchange(client, socket.SOCK_STREAM, server, partial(_request, path), seconds)


def _record_of(name: bytes) -> Record:
    address = ip_address(bytes.fromhex(name_text(name).partition(".")[0]))
    return Record(name, RecordType.A if address.version == 4 else RecordType.AAAA, TTL_SECONDS, address.packed)


async def _look_up(expected: Record, opened: socket.socket) -> None:
    loop, query = (
        asyncio.get_running_loop(),
        build(Message(secrets.randbits(16), 0, Question(expected.name, expected.type))),
    )
    if opened.type == socket.SOCK_STREAM:
        await loop.sock_sendall(opened, len(query).to_bytes(2) + query)
        wire = await _receive(opened, int.from_bytes(await _receive(opened, 2)))
    else:
        await loop.sock_sendall(opened, query)
        wire = await loop.sock_recv(opened, 4096)
    try:
        answer = parse(wire)
    except ValueError as error:
        raise ConnectionError(f"the answer is malformed: {error}") from error
    if answer.rcode in (Rcode.NXDOMAIN, Rcode.REFUSED):
        raise ConnectionError(LOOKUP_DENIED)
    if [each.data for each in answer.answers] != [expected.data]:
        raise ConnectionError(f"the answer lacks the address (response code {answer.rcode})")


async def _request(path: str, opened: socket.socket) -> None:
    request = f"GET {quote(path)} HTTP/1.1\r\nHost: cilia.test\r\nConnection: close\r\n\r\n"
    await asyncio.get_running_loop().sock_sendall(opened, request.encode())
    status = (await _receive(opened, len("HTTP/1.1 200")))[-3:].decode(errors="replace")
    if status != "200":
        raise ConnectionError(REQUEST_DENIED if status == "403" else f"the response has the status {status}")


async def _receive(opened: socket.socket, size: int) -> bytes:
    received = b""
    while len(received) < size:
        if not (part := await asyncio.get_running_loop().sock_recv(opened, size - len(received))):
            raise ConnectionResetError("the server closed the connection")
        received += part
    return received

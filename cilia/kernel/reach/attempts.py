"""Single attempts to reach an address, by TCP, UDP or ICMP."""

import asyncio
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from cilia.kernel.reach.sockets import Client
from cilia.kernel.reach.timeouts import sliced_timeout


class Outcome(NamedTuple):
    """Outcome of an attempt."""

    reached: bool
    reason: str = ""
    """The reason for a failure, as seen by the sender's socket."""
    source_port: int = 0
    """The source port, which identifies the attempt in flow events; 0 for ICMP."""


async def try_tcp(client: Client, address: str, port: int, *, seconds: float, size: int = 16) -> Outcome:
    """Connect to a TCP echo server, send ``size`` bytes, and verify the echo."""
    return await try_exchange(client, socket.SOCK_STREAM, (address, port), partial(_check_echo, size), seconds)


async def try_tcp_request(client: Client, address: str, port: int, *, seconds: float) -> Outcome:
    """Send an HTTP request, and wait until the server sends data or closes the connection.

    Either shows that packets pass after the handshake, also if the server speaks TLS or SSH.
    """
    return await try_exchange(client, socket.SOCK_STREAM, (address, port), _send_request, seconds)


async def try_udp(client: Client, address: str, port: int, *, seconds: float, size: int = 16) -> Outcome:
    """Send ``size`` bytes to a UDP echo server, and verify the echo. Large datagrams fragment."""
    return await try_exchange(client, socket.SOCK_DGRAM, (address, port), partial(_check_echo, size), seconds)


async def try_icmp(client: Client, address: str, *, seconds: float, identifier: int = 0) -> Outcome:
    """Send an ICMP echo request, and wait for the reply. The identifier defaults to the PID."""
    identifier = identifier or os.getpid() & 0xFFFF
    echo = _ECHO_IPV6 if ":" in address else _ECHO_IPV4
    with closing(client.open_socket(socket.SOCK_RAW, echo.protocol, to=address)) as opened:
        loop = asyncio.get_running_loop()
        try:
            opened.connect((address, 0))
            async with sliced_timeout(seconds):
                await loop.sock_sendall(opened, echo.request(identifier))
                while True:
                    response = (await loop.sock_recv(opened, 1500))[echo.header_bytes :]
                    if response[0] == echo.answer and int.from_bytes(response[4:6]) == identifier:
                        return Outcome(True)
        except (TimeoutError, OSError) as error:
            return Outcome(False, _failure_reason(error, seconds))


async def try_exchange(
    client: Client,
    kind: socket.SocketKind,
    address: tuple[str, int],
    exchange: Callable[[socket.socket], Awaitable[None]],
    seconds: float,
) -> Outcome:
    """Connect, and run ``exchange``, which raises OSError if the server's reply is wrong."""
    with closing(client.open_socket(kind, to=address[0])) as opened:
        problem = ""
        try:
            async with sliced_timeout(seconds):
                await asyncio.get_running_loop().sock_connect(opened, address)
                await exchange(opened)
        except (TimeoutError, OSError) as error:
            problem = _failure_reason(error, seconds)
        return Outcome(not problem, problem, opened.getsockname()[1])


async def _send_request(opened: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(opened, b"HEAD / HTTP/1.0\r\n\r\n")
    await loop.sock_recv(opened, 1)


async def _check_echo(size: int, opened: socket.socket) -> None:
    loop, message = asyncio.get_running_loop(), os.urandom(size)
    await loop.sock_sendall(opened, message)
    received = b""
    while len(received) < len(message):
        part = await loop.sock_recv(opened, 65536)
        if not part:
            raise ConnectionResetError("the server closed the connection")
        received += part
    if received != message:
        raise ConnectionError("the echoed data differs from the data sent")


def _failure_reason(error: OSError | TimeoutError, seconds: float) -> str:
    if isinstance(error, TimeoutError) and not error.errno:
        return f"no answer within {seconds:g} s"
    return os.strerror(error.errno) if error.errno else str(error)


@dataclass(frozen=True, slots=True)
class _Echo:
    """The ICMP echo types of an IP version, and the offset of ICMP in data from a raw socket."""

    protocol: int
    question: int
    answer: int
    header_bytes: int

    def request(self, identifier: int) -> bytes:
        """Return an echo request. For IPv6, the kernel overwrites the checksum."""
        check = checksum(struct.pack("!BBHHH", self.question, 0, 0, identifier, 1))
        return struct.pack("!BBHHH", self.question, 0, check, identifier, 1)


_ECHO_IPV4: Final = _Echo(socket.IPPROTO_ICMP, question=8, answer=0, header_bytes=20)
_ECHO_IPV6: Final = _Echo(socket.IPPROTO_ICMPV6, question=128, answer=129, header_bytes=0)


def checksum(data: bytes) -> int:
    """Return the Internet checksum (RFC 1071) of an even number of bytes."""
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    total = (total >> 16) + (total & 0xFFFF)
    return int(~(total + (total >> 16)) & 0xFFFF)

"""Opens the DNS proxy's transparent sockets, which use the addresses of pods and DNS servers
instead of the proxy's own. It also handles the length prefix of DNS messages over TCP.
"""

import asyncio
import errno
import random
import socket
from contextlib import ExitStack
from typing import Final, NamedTuple

FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
SOURCE_PORTS: Final = range(1024, 30000)
"""Below the pods' ephemeral ports, and below the usual NodePorts."""
CONNECT_SECONDS: Final = 5.0
_PORT_ATTEMPTS: Final = 16
_IPV6_TRANSPARENT: Final = 75
_BUFFER_BYTES: Final = 1 << 16


class Flow(NamedTuple):
    """A pod's connection to a DNS server, after DNAT."""

    client: str
    client_port: int
    server: str
    server_port: int


def listen(version: int, port: int) -> socket.socket:
    """Return a socket that accepts connections to a port of any address."""
    with ExitStack() as on_error:
        listener = on_error.enter_context(socket.socket(FAMILIES[version]))
        _configure(listener)
        listener.bind(("", port))
        listener.listen(socket.SOMAXCONN)
        on_error.pop_all()
    return listener


async def connect_upstream(flow: Flow) -> socket.socket:
    """Connect to a flow's server from the pod's address and another port.

    Raises:
        OSError: The server refuses or does not respond, or no port is free.
    """
    async with asyncio.timeout(CONNECT_SECONDS):
        for _ in range(_PORT_ATTEMPTS):
            if (port := random.choice(SOURCE_PORTS)) != flow.client_port:
                try:
                    return await _connect_from(flow, port)
                except OSError as error:
                    if error.errno not in (errno.EADDRINUSE, errno.EADDRNOTAVAIL):
                        raise
    raise OSError(errno.EADDRINUSE, f"no source port is free for {flow.client}")


async def receive_message(peer: socket.socket) -> bytes | None:
    """Read one message (RFC 1035, 4.2.2). Return None if the stream ends before it is complete."""
    length = await _receive(peer, 2)
    return None if length is None else await _receive(peer, int.from_bytes(length))


async def send_message(peer: socket.socket, wire: bytes) -> None:
    """Write one message with its length."""
    await asyncio.get_running_loop().sock_sendall(peer, len(wire).to_bytes(2) + wire)


async def _receive(peer: socket.socket, length: int) -> bytes | None:
    data = bytearray()
    while len(data) < length:
        if not (part := await asyncio.get_running_loop().sock_recv(peer, length - len(data))):
            return None
        data += part
    return bytes(data)


async def _connect_from(flow: Flow, port: int) -> socket.socket:
    with ExitStack() as on_error:
        upstream = on_error.enter_context(socket.socket(FAMILIES[6 if ":" in flow.server else 4]))
        _configure(upstream)
        upstream.bind((flow.client, port))
        await asyncio.get_running_loop().sock_connect(upstream, (flow.server, flow.server_port))
        on_error.pop_all()
    return upstream


def _configure(opened: socket.socket) -> None:
    opened.setblocking(False)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for buffer in (socket.SO_RCVBUF, socket.SO_SNDBUF):  # they would grow to megabytes
        opened.setsockopt(socket.SOL_SOCKET, buffer, _BUFFER_BYTES)
    if opened.family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        opened.setsockopt(socket.IPPROTO_IPV6, _IPV6_TRANSPARENT, 1)
    else:
        opened.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)

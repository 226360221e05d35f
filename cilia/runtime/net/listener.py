"""TCP listener for untrusted clients, which limits the number of pending TLS handshakes.

asyncio's listener has no such limit, and exposes a connection only after its handshake. Clients
that connect and send nothing could exhaust the process's file descriptors.
"""

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from cilia.runtime.concurrency.notify import wait_readable

log = logging.getLogger(__name__)

MAX_HANDSHAKES: Final = 256
RETRY_SECONDS: Final = 1.0


def listen(host: str, port: int) -> socket.socket:
    """Return a listening TCP socket. A host name is resolved to its IPv4 address.

    Raises:
        OSError: The address is in use, or is not a local address.
    """
    return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)


async def accept(
    listening: socket.socket, protocol: Callable[[], asyncio.Protocol], tls: ssl.SSLContext | None
) -> None:
    """Accept connections until cancelled. With too many pending handshakes, abort the oldest."""

    async def shake_hands(connection: socket.socket) -> None:
        with suppress(OSError):
            await asyncio.get_running_loop().connect_accepted_socket(protocol, connection, ssl=tls)

    handshakes: list[asyncio.Task[None]] = []
    listening.setblocking(False)
    async with asyncio.TaskGroup() as group:
        while True:
            connection = await _next_connection(listening)
            handshakes = [each for each in handshakes if not each.done()]
            if len(handshakes) >= MAX_HANDSHAKES:
                handshakes.pop(0).cancel()
            handshakes.append(group.create_task(shake_hands(connection)))


async def _next_connection(listening: socket.socket) -> socket.socket:
    """Accept one connection. ``sock_accept`` is not used, because cancelling it can lose one."""
    while True:
        await wait_readable(listening)
        try:
            with suppress(BlockingIOError, ConnectionError):
                return listening.accept()[0]
        except OSError as error:
            log.warning("failed to accept a connection on %s, will retry: %s", listening.getsockname(), error)
            await asyncio.sleep(RETRY_SECONDS)

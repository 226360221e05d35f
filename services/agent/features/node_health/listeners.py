"""Opens the two TCP listeners that answer health probes from other nodes.

The first is an echo server in the health endpoint, the agent's internal pod for probes. That
endpoint is absent while the agent is down. Its absence is not a network fault.

The second listener (``beacon`` in the code) therefore tells other nodes whether to probe the
endpoint. It listens on the pods' gateway address only while the endpoint is in service. The kernel
closes it when the agent dies.

Both listeners use TCP_DEFER_ACCEPT, so connections that are reset without data never fill the
accept queue. The second listener thus keeps answering even if the agent is frozen.
"""

import asyncio
import socket
from contextlib import ExitStack, suppress
from typing import Final

from cilia.kernel.reach.sockets import Client

BEACON_MSS_BYTES: Final = 600
"""MSS that distinguishes the beacon from another program's listener on the same port. Some
firewalls drop handshakes that offer 536 bytes or less.
"""
MESSAGE: Final = b"cilia health probe"
BACKLOG: Final = 128
DEFER_SECONDS: Final = 3
ACCEPT_DELAY_SECONDS: Final = 0.002
"""Delay after each connection, which bounds the time that a flood of them takes from the agent."""


def open_listener(client: Client, address: str, port: int) -> socket.socket:
    """Open a non-blocking listener. It shares its port with the connectivity test's echo server.

    Raises:
        OSError: Another program has the port.
    """
    with ExitStack() as stack:
        opened = stack.enter_context(client.open_socket(socket.SOCK_STREAM, to=address))
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, DEFER_SECONDS)
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, BEACON_MSS_BYTES)
        opened.bind((address, port))
        opened.listen(BACKLOG)
        stack.pop_all()
    return opened


def is_beacon(connected: socket.socket) -> bool:
    """Return True if a connection's other end is a listener from :func:`open_listener`."""
    return connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= BEACON_MSS_BYTES


class EchoServer:
    """Echoes the first data of each connection and closes it, so no connection stays open.

    Args:
        listener: Closed with this object.
    """

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._loop = asyncio.get_running_loop()
        self._resumption = self._loop.call_later(0, self._resume)

    def close(self) -> None:
        """Stop listening."""
        self._resumption.cancel()
        self._loop.remove_reader(self._listener.fileno())
        self._listener.close()

    def _resume(self) -> None:
        self._loop.add_reader(self._listener.fileno(), self._accept_and_echo)

    def _accept_and_echo(self) -> None:
        self._loop.remove_reader(self._listener.fileno())
        self._resumption = self._loop.call_later(ACCEPT_DELAY_SECONDS, self._resume)
        with suppress(OSError), self._listener.accept()[0] as connection:  # the client may have left
            connection.send(connection.recv(len(MESSAGE), socket.MSG_DONTWAIT), socket.MSG_DONTWAIT)

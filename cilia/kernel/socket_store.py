"""Keeps the sockets of the DNS resolver, ``cilia-dns``, open while it restarts.

The agent holds copies of the sockets, like systemd's file descriptor store. If the resolver's
container is killed, queries therefore wait in the sockets instead of being rejected. When the
resolver connects, the agent sends its copies, and replaces them with the sockets that the resolver
sends back. The resolver also works without this store.
"""

import os
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.model.dns.zone import ZONE_DIRECTORY
from cilia.runtime.concurrency.notify import wait_readable

MAX_SOCKETS: Final = 4
REPLY_SECONDS: Final = 0.5
_FILE: Final = "sockets"


async def store_sockets(directory: Path) -> None:
    """Serve as the store until cancelled. ``directory`` is that of ``names.json``."""
    path, held = directory / ZONE_DIRECTORY / _FILE, list[socket.socket]()
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK) as listener:
        _bind_or_connect(listener.bind, directory)
        path.chmod(0o600)
        listener.listen()
        try:
            while True:
                await wait_readable(listener)
                with suppress(ConnectionError, BlockingIOError), listener.accept()[0] as peer:
                    peer.setblocking(False)
                    _send(peer, held)
                    await wait_readable(peer)
                    if (received := _receive(peer)) is not None:
                        _close(held)
                        held = received
                        _send(peer, ())
        finally:
            _close(held)


class StoreClient:
    """The client that ``cilia-dns`` uses. Each call has a timeout, because the agent may hang."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._stored: object = None

    def fetch(self) -> list[socket.socket]:
        """Return the stored sockets, or none if the agent is down."""
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as peer:
            return self._connect(peer)
        return []

    def store(self, sockets: Iterable[socket.socket]) -> None:
        """Store the sockets, unless the current agent already has them."""
        given = list(sockets)
        with suppress(OSError):
            state = (self._directory / ZONE_DIRECTORY / _FILE).stat().st_ctime_ns, given
            if state != self._stored:
                with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as peer:
                    _close(self._connect(peer))
                    _send(peer, given)
                    if _receive(peer) is not None:
                        self._stored = state

    def _connect(self, peer: socket.socket) -> list[socket.socket]:
        peer.settimeout(REPLY_SECONDS)
        _bind_or_connect(peer.connect, self._directory)
        return _receive(peer) or []


def _bind_or_connect(use: Callable[[str], None], directory: Path) -> None:
    """Bind or connect through a descriptor, because a socket's path is limited to 107 bytes."""
    opened = os.open(directory / ZONE_DIRECTORY, os.O_PATH)
    try:
        use(f"/proc/self/fd/{opened}/{_FILE}")
    finally:
        os.close(opened)


def _send(peer: socket.socket, sockets: Iterable[socket.socket]) -> None:
    socket.send_fds(peer, [b"."], [each.fileno() for each in sockets])


def _receive(peer: socket.socket) -> list[socket.socket] | None:
    """Return the sockets of the next message, or None if the connection was closed."""
    data, descriptors, *_ = socket.recv_fds(peer, 1, MAX_SOCKETS)
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    return [socket.socket(fileno=each) for each in descriptors] if data else None


def _close(sockets: Iterable[socket.socket]) -> None:
    for each in sockets:
        each.close()

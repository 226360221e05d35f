"""Opens sockets inside network namespaces.

A socket stays in the namespace in which it was opened. One process can therefore be the client in
one namespace and the server in another, and its packets still cross the network between them.
"""

import errno
import socket
from pathlib import Path
from typing import Protocol

from cilia.runtime.net.netns import inside


class Client(Protocol):
    """A pod or a host in whose network namespace sockets can be opened."""

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        """Open a non-blocking socket of the family of the address ``to``; the caller closes it."""
        ...


class Host:
    """This process's own network namespace, as a client."""

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        """Open a non-blocking socket; the caller closes it."""
        opened = socket.socket(socket.AF_INET6 if ":" in to else socket.AF_INET, kind, protocol)
        opened.setblocking(False)
        return opened


def open_socket(netns: Path, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
    """Open a non-blocking socket in a namespace, of the family of the address ``to``.

    Raises:
        NoNetworkNamespace: There is none at ``netns``.
    """
    family = socket.AF_INET6 if ":" in to else socket.AF_INET
    with inside(netns):
        opened = socket.socket(family, kind, protocol)
    opened.setblocking(False)
    return opened


def listen(
    client: Client, port: int, kind: socket.SocketKind = socket.SOCK_STREAM, *, shares_port: bool = False
) -> socket.socket:
    """Open a socket bound to a port on all addresses of both families, listening if it is TCP.

    Args:
        shares_port: Set SO_REUSEPORT.
    """
    try:
        opened = client.open_socket(kind, to="::")
    except OSError as error:
        if error.errno != errno.EAFNOSUPPORT:
            raise
        opened = client.open_socket(kind)  # The kernel was started with ipv6.disable=1.
    try:
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if shares_port:
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if opened.family == socket.AF_INET6:
            opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        opened.bind(("", port))
        if kind == socket.SOCK_STREAM:
            opened.listen(128)
    except OSError:
        opened.close()
        raise
    return opened

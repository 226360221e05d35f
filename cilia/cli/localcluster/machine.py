"""Opens sockets inside the network namespaces of a local cluster's pods and hosts.

This lets a test run all of its servers and clients in one process
(:mod:`cilia.kernel.reach.sockets`).
"""

import socket
from dataclasses import dataclass, field

from cilia.cli.localcluster.layout import netns_path
from cilia.kernel.reach.sockets import listen, open_socket


@dataclass(slots=True, kw_only=True)
class Machine:
    """A network namespace with addresses: a pod, a node's host, or the external host."""

    name: str
    ipv4: str
    network: str
    """Name of its network namespace."""
    ipv6: str = ""
    """IPv6 address. On a single-stack machine, either this field or ``ipv4`` is empty."""
    sockets: list[socket.socket] = field(default_factory=list)

    @property
    def addresses(self) -> tuple[str, ...]:
        """Address of each family."""
        return tuple(filter(None, (self.ipv4, self.ipv6)))

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        """Open a non-blocking socket with the address family of ``to``. The caller closes it."""
        return open_socket(netns_path(self.network), kind, protocol, to=to)

    def listen(self, port: int, kind: socket.SocketKind = socket.SOCK_STREAM) -> socket.socket:
        """Open a socket bound to a port on all addresses of both families, listening if it is TCP.

        It is closed with the machine.
        """
        opened = listen(self, port, kind)
        self.sockets.append(opened)
        return opened

    def close(self) -> None:
        """Close the sockets of its servers."""
        while self.sockets:
            self.sockets.pop().close()

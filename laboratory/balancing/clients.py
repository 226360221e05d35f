"""Blocking TCP and UDP clients that find out which backend of a Service receives a flow.

They connect to the test servers of :mod:`~.backends`, which reply with their names.
"""

import socket
import struct
from contextlib import closing
from itertools import cycle
from typing import Final, NamedTuple

from cilia.cli.localcluster.machine import Machine
from cilia.kernel.reach.echo import MAX_DATAGRAM_BYTES

ANSWER_SECONDS: Final = 10.0
"""Timeout for an expected reply."""
SILENCE_SECONDS: Final = 0.3
"""How long to wait when no reply is expected."""
REFUSED: Final = "refused"
SILENT: Final = "silent"
DISTINCT_PORTS: Final = cycle(range(10_000, 30_000))
"""Source ports below the kernel's ephemeral range."""
_TOTAL_RETRANS: Final = struct.Struct("=100xI")  # struct tcp_info, linux/tcp.h
_KINDS: Final = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


class Target(NamedTuple):
    """Destination of a flow."""

    address: str
    port: int
    protocol: str = "tcp"

    @property
    def is_ipv6(self) -> bool:
        """True for IPv6. This is also the index into a dual-stack machine's addresses."""
        return ":" in self.address


class ClientPath(NamedTuple):
    """A client and its destination."""

    client: Machine
    target: Target

    def __repr__(self) -> str:
        return f"{self.client.name} to [{self.target.address}]:{self.target.port}/{self.target.protocol}"


class Answer(NamedTuple):
    """A backend's reply: its name, and the client address and port that it saw."""

    backend: str
    source: str
    source_port: int


class Flow:
    """A connected socket, which accepts replies only from its target. The caller closes it.

    Raises:
        OSError: The connection failed; TimeoutError if the target did not reply.
    """

    def __init__(
        self, client: Machine, target: Target, *, seconds: float = ANSWER_SECONDS, source_port: int = 0
    ) -> None:
        self.client, self.target = client, target
        self.socket = client.open_socket(_KINDS[target.protocol], to=target.address)
        try:
            self.socket.settimeout(seconds)
            if source_port:
                self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                self.socket.bind(("", source_port))
            self.socket.connect(target[:2])
        except OSError:
            self.close()
            raise

    def ask(self, size: int = 1) -> Answer:
        """Send a request of ``size`` bytes, and return the reply.

        Raises:
            OSError: The reply is missing, or shorter than the request.
        """
        self.socket.sendall(b"\n".rjust(size))
        heard = b""
        while not heard.endswith(b"\n"):
            if not (part := self.socket.recv(MAX_DATAGRAM_BYTES)):
                raise ConnectionResetError("the backend hung up")
            heard += part
        if len(heard) < size:
            raise ConnectionError(f"{len(heard)} bytes came back of {size}")
        backend, source, port = heard.decode().split()
        return Answer(backend, source, int(port))

    def finish(self) -> None:
        """Send a TCP FIN, and wait for the backend's FIN."""
        if self.target.protocol == "tcp":
            self.socket.shutdown(socket.SHUT_WR)
            self.socket.recv(1)

    def retransmissions(self) -> int:
        """Return the number of TCP retransmissions, which reveal packet loss."""
        if self.target.protocol != "tcp":
            return 0
        info = self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TOTAL_RETRANS.size)
        return int(_TOTAL_RETRANS.unpack(info)[0])

    def close(self) -> None:
        """Close the socket."""
        self.socket.close()


def distinct_flow(way: ClientPath, *, seconds: float = ANSWER_SECONDS) -> Flow:
    """Open a flow from a source port that no other flow has used recently.

    With UDP, a reused port would match the earlier flow's conntrack entry. With DSR, one source
    port can reach a backend through only one frontend at a time.
    """
    return Flow(*way, seconds=seconds, source_port=next(DISTINCT_PORTS))


def reset_on_close(opened: socket.socket) -> None:
    """Make closing the socket send a reset, so that no TIME_WAIT state remains."""
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def ask(
    client: Machine, target: Target, *, size: int = 1, seconds: float = ANSWER_SECONDS, source_port: int = 0
) -> Answer:
    """Send one request on a new flow, and return the reply.

    Raises:
        OSError: There was no reply.
    """
    with closing(Flow(client, target, seconds=seconds, source_port=source_port)) as flow:
        return flow.ask(size)


def outcome(client: Machine, target: Target, *, seconds: float = ANSWER_SECONDS, source_port: int = 0) -> str:
    """Return the backend that a new flow gets, or REFUSED, SILENT, or another error's text."""
    try:
        return ask(client, target, seconds=seconds, source_port=source_port).backend
    except TimeoutError:
        return SILENT
    except (ConnectionRefusedError, PermissionError):  # EPERM comes from the socket hook
        return REFUSED
    except OSError as error:
        return str(error)

"""Sends health probes that the remote kernel answers with an echo reply, a RST or an ACK.

A node whose agent is frozen or busy therefore still responds, just as its pods do.
"""

import asyncio
import random
import socket
import struct
import time
from contextlib import ExitStack, suppress
from enum import Enum, auto
from fcntl import ioctl
from termios import TIOCOUTQ
from typing import Final, NamedTuple, Protocol

from cilia.kernel.reach.attempts import try_icmp
from cilia.kernel.reach.sockets import Client, Host
from cilia.kernel.reach.timeouts import sliced_timeout
from services.agent.features.node_health.listeners import MESSAGE, is_beacon
from services.agent.features.node_health.paths import NODE_PORT, POD_TO_POD, Probe, endpoint_address
from services.agent.features.node_health.settings import HealthConfig

ECHO_IDENTIFIERS: Final = range(1, 1024)
"""These are below the NAT ports, so they take no entry of cilia_nat (see yield_to_node)."""
BEACON_ATTEMPTS: Final = 3
_RECVERR: Final = {socket.AF_INET: (socket.IPPROTO_IP, 11), socket.AF_INET6: (socket.IPPROTO_IPV6, 25)}
"""IP_RECVERR of ip(7) and IPV6_RECVERR of ipv6(7), which Python 3.11 has no names for."""
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)
"""SO_LINGER with a zero timeout. The connection then leaves no state on either node."""


class Endpoint(Client, Protocol):
    """This node's health endpoint, as a client."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """Its addresses; empty while it cannot send."""
        ...


class _Reply(Enum):
    """Reply to a SYN."""

    NONE = auto()
    RESET = auto()
    ACCEPTED = auto()
    BEACON = auto()


class _Source(NamedTuple):
    """An address of the host or of the health endpoint, as a client."""

    client: Client
    address: str

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        """Open a non-blocking socket that sends from the address."""
        with ExitStack() as stack:
            opened = stack.enter_context(self.client.open_socket(kind, protocol, to=to))
            opened.bind((self.address, 0))
            stack.pop_all()
        return opened


class ProbeSockets:
    """Sends probes from the host or from its health endpoint, depending on their source address.

    Its methods raise OSError if this node cannot open a socket, which is no fault of the peer.
    """

    def __init__(self, config: HealthConfig, endpoint: Endpoint | None = None) -> None:
        self._config = config
        self._endpoint = endpoint

    async def send(self, probe: Probe) -> float | None:
        """Return a probe's round-trip time in seconds, or None if there is no reply."""
        config, source, started = self._config, self._source(probe.source), time.perf_counter()
        if probe.protocol == "icmp":
            identifier = random.choice(ECHO_IDENTIFIERS)
            outcome = await try_icmp(source, probe.destination, seconds=config.timeout_seconds, identifier=identifier)
            is_answered = outcome.reached
        elif probe.path in (POD_TO_POD, NODE_PORT):
            port = config.node_port if probe.path == NODE_PORT else config.port
            is_answered = await self._delivers_data(source, probe.destination, port)
        else:
            is_answered = await self._send_syn(source, probe.destination, config.port) is not _Reply.NONE
        return time.perf_counter() - started if is_answered else None

    async def have_endpoints(self, gateways: Probe, *, after_loss: bool) -> bool:
        """Return True if the health endpoints behind the two gateways of a probe are in service.

        Args:
            after_loss: Also check that the other endpoint takes connections.
        """
        own, other = endpoint_address(gateways.source), endpoint_address(gateways.destination)
        source = self._source(own)
        if source.client is not self._endpoint or (after_loss and await self._is_dropping_syns(source, other)):
            return False
        for _ in range(BEACON_ATTEMPTS):
            reply = await self._send_syn(self._source(gateways.source), gateways.destination, self._config.port)
            if reply is not _Reply.NONE:
                break
        return reply is _Reply.BEACON

    async def _is_dropping_syns(self, source: _Source, address: str) -> bool:
        """Return True if an endpoint ignores SYNs on its port, but resets those on a closed port.

        Its agent is frozen then, and the probes' connections have filled its accept queue.
        """
        ports = self._config.port, self._config.port % 0xFFFF + 1
        served, closed = await asyncio.gather(*(self._send_syn(source, address, port) for port in ports))
        return served is _Reply.NONE and closed is _Reply.RESET

    def _source(self, address: str) -> _Source:
        endpoint = self._endpoint
        return _Source(endpoint if endpoint and address in endpoint.addresses else Host(), address)

    async def _send_syn(self, source: _Source, address: str, port: int) -> _Reply:
        with _open_stream(source, address) as opened:
            try:
                await self._connect(opened, address, port)
            except ConnectionRefusedError:  # a firewall's "port unreachable" has the errno of a RST
                return _Reply.NONE if _has_icmp_error(opened) else _Reply.RESET
            except OSError:
                return _Reply.NONE
            return _Reply.BEACON if is_beacon(opened) else _Reply.ACCEPTED

    async def _delivers_data(self, source: _Source, address: str, port: int) -> bool:
        """Return True if data comes back, or if at least the other kernel acknowledges it.

        A handshake is not enough, because a firewall that sees only the client's packets lets the
        SYN pass and drops the rest.
        """
        loop = asyncio.get_running_loop()
        with _open_stream(source, address) as opened:
            try:
                await self._connect(opened, address, port)
                await loop.sock_sendall(opened, MESSAGE)
                with suppress(TimeoutError):
                    async with sliced_timeout(self._config.timeout_seconds):
                        await loop.sock_recv(opened, len(MESSAGE))
            except OSError:
                return False
            return not any(ioctl(opened, TIOCOUTQ, bytes(4)))  # bytes that are not acknowledged

    async def _connect(self, opened: socket.socket, address: str, port: int) -> None:
        async with sliced_timeout(self._config.timeout_seconds):
            await asyncio.get_running_loop().sock_connect(opened, (address, port))


def _open_stream(source: _Source, address: str) -> socket.socket:
    opened = source.open_socket(socket.SOCK_STREAM, to=address)
    opened.setsockopt(*_RECVERR[opened.family], 1)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
    return opened


def _has_icmp_error(opened: socket.socket) -> bool:
    try:
        opened.recv(1, socket.MSG_ERRQUEUE)
    except BlockingIOError:
        return False
    return True

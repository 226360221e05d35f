"""Sockets of probes. Kernels answer them, an echo or a RST: nobody listens, and a node whose agent
is away, frozen or busy answers as its pods do.
"""

import asyncio
import random
import socket
import time
from contextlib import ExitStack
from typing import Final, NamedTuple

from cilia.reach.attempts import try_icmp
from cilia.reach.patience import patience
from services.agent.config import HealthConfig
from services.agent.health.paths import Probe

ECHO_IDENTIFIERS: Final = range(1, 1024)
"""These are below the NAT ports, so they take no entry of cilia_nat (see yield_to_node)."""
_RECVERR: Final = {socket.AF_INET: (socket.IPPROTO_IP, 11), socket.AF_INET6: (socket.IPPROTO_IPV6, 25)}
"""IP_RECVERR of ip(7) and IPV6_RECVERR of ipv6(7), which Python 3.11 has no names for."""


class _Source(NamedTuple):
    """Address of this node, as a client."""

    address: str

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        """Open a non-blocking socket that sends from the address."""
        with ExitStack() as stack:
            opened = stack.enter_context(
                socket.socket(socket.AF_INET6 if ":" in to else socket.AF_INET, kind, protocol)
            )
            opened.setblocking(False)
            opened.bind((self.address, 0))
            stack.pop_all()
        return opened


async def send_probe(config: HealthConfig, probe: Probe) -> float | None:
    """Return the seconds until a probe's answer; None if none comes.

    Raises:
        OSError: This node has no socket for it, which says nothing about the other.
    """
    source, seconds, started = _Source(probe.source), config.timeout_seconds, time.perf_counter()
    if probe.protocol == "icmp":
        identifier = random.choice(ECHO_IDENTIFIERS)
        is_answered = (await try_icmp(source, probe.destination, seconds=seconds, identifier=identifier)).reached
    else:
        is_answered = await _answers_syn(source, probe.destination, config.port, seconds)
    return time.perf_counter() - started if is_answered else None


async def _answers_syn(source: _Source, address: str, port: int, seconds: float) -> bool:
    with source.open_socket(socket.SOCK_STREAM, to=address) as opened:
        opened.setsockopt(*_RECVERR[opened.family], 1)
        try:
            async with patience(seconds):
                await asyncio.get_running_loop().sock_connect(opened, (address, port))
        except ConnectionRefusedError:
            return not _has_icmp_error(opened)  # a firewall's "port unreachable" has the errno of a RST
        except OSError:
            return False
        return True


def _has_icmp_error(opened: socket.socket) -> bool:
    try:
        opened.recv(1, socket.MSG_ERRQUEUE)
    except BlockingIOError:
        return False
    return True

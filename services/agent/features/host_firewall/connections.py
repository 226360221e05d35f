"""Lists the node's own connections, and tests new connections to its servers."""

import asyncio
import random
from collections.abc import Collection, Iterable, Set
from ipaddress import ip_address
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Final

from cilia.contracts.host_policy import HostConnection
from cilia.runtime.net.dial import dial_first
from services.agent.base.address import ip_text, unpack_ip
from services.agent.base.datapath.netlink.sock_diag import CLOSED, ESTABLISHED, LISTENING, SockDiag
from services.agent.features.host_firewall.guards import Server

CONNECT_SECONDS: Final = 2.0
LOGIN_SEGMENTS: Final = 32
"""An ordinary SSH client sends fewer data segments than this while it tries to log in."""


def read_sockets(own: Set[int]) -> tuple[list[tuple[int, int]], list[HostConnection]]:
    """Return the listening ports and the connections, except those within the host. Blocks."""
    listening, connections = list[tuple[int, int]](), list[HostConnection]()
    with SockDiag() as sockets:
        for protocol, waiting in ((IPPROTO_TCP, LISTENING), (IPPROTO_UDP, CLOSED)):
            ports = {port for (local, port), *_ in sockets.ends(protocol, waiting) if not _is_loopback(local)}
            listening += ((protocol, port) for port in sorted(ports))
            connections += (
                HostConnection(port not in ports, protocol, _text(local), port, _text(remote), remote_port)
                for (local, port), (remote, remote_port), _ in sockets.ends(protocol, ESTABLISHED)
                if unpack_ip(remote) not in own and not _is_loopback(remote)
            )
    return listening, connections


def read_clients(ports: Collection[int], own: Set[int]) -> list[tuple[HostConnection, bool]]:
    """Return the SSH connections from other hosts, and whether each has logged in. Blocks."""
    with SockDiag() as sockets:
        return [
            (HostConnection(False, IPPROTO_TCP, _text(local), port, _text(remote), remote_port), count > LOGIN_SEGMENTS)
            for port in ports
            for (local, _), (remote, remote_port), count in sockets.ends(IPPROTO_TCP, ESTABLISHED, port)
            if unpack_ip(remote) not in own and not _is_loopback(remote)
        ]


async def probe_servers(servers: Iterable[Server]) -> dict[str, str]:
    """Connect to one server of each name. Return each name's error, which is empty on success."""
    by_name: dict[str, list[str]] = {}
    for name, host, port in servers:
        by_name.setdefault(name, []).append(f"{host}:{port}")
    return dict(zip(by_name, await asyncio.gather(*map(_probe, by_name.values())), strict=True))


async def _probe(addresses: list[str]) -> str:
    try:
        _, writer = await dial_first(random.sample(addresses, len(addresses)), _connect, asyncio.StreamWriter.close)
    except (ConnectionError, UnicodeError) as error:
        return str(error)
    writer.close()
    return ""


async def _connect(address: str) -> asyncio.StreamWriter:
    host, _, port = address.rpartition(":")
    async with asyncio.timeout(CONNECT_SECONDS):
        return (await asyncio.open_connection(host, int(port)))[1]


def _text(address: bytes) -> str:
    return ip_text(unpack_ip(address))


def _is_loopback(address: bytes) -> bool:
    return ip_address(_text(address)).is_loopback

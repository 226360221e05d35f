"""Builds IPv4 probes that can take a path which the node's routes do not use yet. No I/O.

The other node's kernel replies, so its agent may be busy. Each probe carries a *token* of 32 bits.
An echo reply and a TCP reply both return it at :data:`TOKEN_OFFSET`.
"""

import socket
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from cilia.contracts.identities import Reserved
from cilia.contracts.tables import Node
from cilia.kernel.reach.attempts import checksum
from services.agent.features.node_health.paths import endpoint_address
from services.agent.features.node_health.settings import HealthConfig

TOKEN_OFFSET: Final = 28
ECHO: Final = 0
"""The value of ``Packet.port`` for an ICMP echo request."""
_ICMP_ECHO, _TCP_SYN, _VXLAN_HAS_VNI, _FIRST_DYNAMIC_PORT = 8, 0x02, 0x08, 49152
_ETHERNET: Final = b"\x02cilia\x02probe\x08\x00"
"""Header inside VXLAN. The receiving program ignores both addresses."""


class Path(NamedTuple):
    """How a probe leaves the node. By default, it follows the route to its destination."""

    via: str = ""
    """Address of the node to which the probe is sent, whatever its destination is."""
    device: str = ""
    vxlan_port: int = 0
    """If set, the probe is sent inside a VXLAN packet from ``vxlan_source`` to ``via``."""
    vxlan_source: str = ""


class Packet(NamedTuple):
    """An echo request, or a SYN to a TCP port."""

    source: str
    destination: str
    port: int = ECHO
    path: Path = Path()

    def encode(self, token: int, source_port: int) -> bytes:
        """Return the IP packet. ``source_port`` is also the identifier of an echo request."""
        addresses = socket.inet_aton(self.source) + socket.inet_aton(self.destination)
        if self.port == ECHO:
            echo = struct.pack("!BxxxHxxI", _ICMP_ECHO, source_port, token)
            packet = _with_ip_header(addresses, socket.IPPROTO_ICMP, _with_checksum(echo, 2))
        else:
            syn = struct.pack("!HHI4xBBH4x", source_port, self.port, token - 1, 5 << 4, _TCP_SYN, 1024)
            pseudo_header = addresses + struct.pack("!HH", socket.IPPROTO_TCP, len(syn))
            packet = _with_ip_header(addresses, socket.IPPROTO_TCP, _with_checksum(syn, 16, pseudo_header))
        if not self.path.vxlan_port:
            return packet
        frame = struct.pack("!BxxxI", _VXLAN_HAS_VNI, Reserved.HOST << 8) + _ETHERNET + packet
        udp = struct.pack("!HHHxx", _FIRST_DYNAMIC_PORT + source_port, self.path.vxlan_port, 8 + len(frame))
        outer = socket.inet_aton(self.path.vxlan_source) + socket.inet_aton(self.path.via)
        return _with_ip_header(outer, socket.IPPROTO_UDP, udp + frame)


def expects_endpoints(health: HealthConfig) -> bool:
    """Return True if nodes with these settings have a health endpoint."""
    return bool(health.period_seconds and health.endpoint)


def pod_network_probes(health: HealthConfig, own: Node, peer: Node, path: Path) -> Iterator[Packet]:
    """Yield probes of a node's pod network. A reply to any of them proves the path.

    The node's input chain may drop probes of its gateway, but not those of its health endpoint.
    """
    source, gateway = (next((each for each in row.gateways if ":" not in each), "") for row in (own, peer))
    if source and gateway:
        yield Packet(source, gateway, ECHO, path)
        yield Packet(source, gateway, health.port, path)
        if expects_endpoints(health):
            yield Packet(source, endpoint_address(gateway), ECHO, path)


def _with_ip_header(addresses: bytes, protocol: int, payload: bytes) -> bytes:
    return _with_checksum(struct.pack("!BxH4xBBxx", 0x45, 20 + len(payload), 64, protocol) + addresses, 10) + payload


def _with_checksum(data: bytes, offset: int, pseudo_header: bytes = b"") -> bytes:
    return data[:offset] + checksum(pseudo_header + data).to_bytes(2) + data[offset + 2 :]

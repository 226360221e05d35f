"""Identifies pod traffic that is dropped regardless of policy (bpf/lib/pipeline/policy.h)."""

from typing import Final

from cilia.abi.defaults import TUNNEL_PORT
from cilia.contracts.identities import is_own_node, is_remote_node
from cilia.contracts.ids import Identity
from cilia.contracts.protocols import IpProtocol
from cilia.model.policy.engine.rules import Prefix
from cilia.model.policy.explain.packet import Packet

ENCAP_PROTOCOLS: Final = (IpProtocol.IPIP, IpProtocol.IPV6, IpProtocol.GRE)
"""Encapsulation protocols. A node with such a tunnel would unwrap and trust the inner packet."""
TUNNEL_PACKET: Final = Packet(IpProtocol.UDP, TUNNEL_PORT)
"""Overlay packets, which only nodes may send. A cluster may be configured with another port."""


def is_prohibited(peer: Identity, address: Prefix | None, packet: Packet, *, egress: bool) -> bool:
    """Return True if a packet between a pod and a peer is dropped regardless of policy.

    Args:
        address: The peer's address, if known.
    """
    if address is not None and is_martian(address):
        return True
    if not egress:
        return False
    is_node = is_own_node(peer) or is_remote_node(peer)
    return packet == TUNNEL_PACKET or (is_node and packet.protocol in ENCAP_PROTOCOLS)


def is_martian(address: Prefix) -> bool:
    """Return True for an address that identifies no single host, or is IPv6 link-local.

    See RFC 1122, 3.2.1.3 and RFC 4291, 2.4.
    """
    first = address.network_address
    if first.version == 4:
        return first.packed[0] in (0, 127) or first.packed[0] >= 224
    return first.is_multicast or first.is_link_local or first.is_unspecified or first.is_loopback

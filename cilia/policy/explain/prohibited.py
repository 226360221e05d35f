"""Identifies pod traffic that is dropped regardless of policy (bpf/lib/pipeline/policy.h)."""

from typing import Final

from cilia.abi.defaults import TUNNEL_PORT
from cilia.contracts.identities import is_own_node, is_remote_node
from cilia.contracts.ids import Identity
from cilia.contracts.protocols import IpProtocol
from cilia.policy.engine.rules import Prefix
from cilia.policy.explain.packet import Packet

WRAPPING: Final = (IpProtocol.IPIP, IpProtocol.IPV6, IpProtocol.GRE)
"""Protocols that carry a packet which a node with such a tunnel would take out, and believe."""
TUNNEL: Final = Packet(IpProtocol.UDP, TUNNEL_PORT)
"""Packets of the overlay; nodes speak it, and a cluster may have set another port."""


def is_prohibited(peer: Identity, address: Prefix | None, packet: Packet, *, egress: bool) -> bool:
    """Tell whether no policy lets a pod send a packet to a peer, or get it from one.

    Args:
        address: The peer's, if it is known by one.
    """
    if address is not None and is_martian(address):
        return True
    if not egress:
        return False
    is_node = is_own_node(peer) or is_remote_node(peer)
    return packet == TUNNEL or (is_node and packet.protocol in WRAPPING)


def is_martian(address: Prefix) -> bool:
    """Tell whether no single host has an address (RFC 1122, 3.2.1.3; RFC 4291, 2.4), or, of IPv6,
    only one at the same link.
    """
    first = address.network_address
    if first.version == 4:
        return first.packed[0] in (0, 127) or first.packed[0] >= 224
    return first.is_multicast or first.is_link_local or first.is_unspecified or first.is_loopback

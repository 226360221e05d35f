"""Parses values that occur in several BGP objects, such as AS numbers and peer addresses."""

import re
from ipaddress import IPv6Address, ip_address
from typing import Final

from cilia.manifests.documents import Field

ALL_32_BITS: Final = 0xFFFF_FFFF
FAMILIES: Final = {"ipv4": 4, "ipv6": 6}


def read_asn(at: Field) -> int:
    """Read an AS number."""
    return at.integer(1, ALL_32_BITS)


def read_family(at: Field) -> int:
    """Read ``ipv4`` or ``ipv6``; return 4 or 6."""
    return FAMILIES[at.one_of(tuple(FAMILIES))]


def read_name(at: Field) -> str:
    """Read the name of an instance or a peer."""
    if not 0 < len(at.text()) <= 255 or not at.text().isprintable():
        at.refuse("must have 1 to 255 printable characters")
    return at.text()


def read_interface(at: Field) -> str:
    """Read the name of a network interface."""
    if not re.fullmatch(r"[!-.0-~]{1,15}", at.text()):
        at.refuse("must be an interface name of 1 to 15 characters, without spaces or slashes")
    return at.text()


def read_session_address(at: Field) -> str:
    """Read the address of one end of a session; return its canonical text."""
    try:
        address = ip_address(at.text())
    except ValueError:
        at.refuse("must be an IP address without a prefix length, such as 10.0.0.1 or fd00::1")
    if isinstance(address, IPv6Address) and (address.scope_id or address.is_link_local or address.ipv4_mapped):
        at.refuse("must not be link-local or IPv4-mapped, or have a zone; autoDiscovery finds a link-local gateway")
    if address.is_unspecified or address.is_multicast:
        at.refuse("must be a unicast address")
    return str(address)

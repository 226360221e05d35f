"""IP protocol numbers and names, shared by policies, flows and endpoints."""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final


class IpProtocol(IntEnum):
    """IP protocols that have a name in policies and flows."""

    ICMP = 1
    IGMP = 2
    IPIP = 4
    TCP = 6
    UDP = 17
    IPV6 = 41
    GRE = 47
    ESP = 50
    AH = 51
    ICMPV6 = 58
    VRRP = 112
    SCTP = 132


TRANSPORTS: Final = {each.name: each for each in (IpProtocol.TCP, IpProtocol.UDP, IpProtocol.SCTP)}
"""Protocols whose packets have ports, by name."""
ICMP_ANSWERS: Final[Mapping[int, Mapping[int, int]]] = {
    IpProtocol.ICMP: {0: 8, 14: 13, 43: 42},
    IpProtocol.ICMPV6: {129: 128, 161: 160},
}
"""Protocol -> ICMP reply type -> type of the matching request. Only a request starts a flow
(bpf/lib/parse/icmp.h).
"""
PORTLESS: Final = {each.name: each for each in IpProtocol if each.name not in TRANSPORTS and each not in ICMP_ANSWERS}
"""Protocols whose packets have neither ports nor types, by name."""
EXTENSIONS: Final = frozenset({0, 43, 44, 60})
"""Numbers of IPv6 extension headers. They are not protocols: another header follows them."""
_NAMES: Final = {int(each): each.name for each in IpProtocol}


def protocol_name(number: int) -> str:
    """Return a protocol's name in upper case, or its number as text if it has no name here."""
    return _NAMES.get(number, str(number))


def protocol_number(name: str) -> int:
    """Return the number of a protocol that is given by name or by number.

    Raises:
        ValueError: The text is neither a known name nor a number below 256.
    """
    if name.isdigit() and int(name) < 256:
        return int(name)
    try:
        return IpProtocol[name.upper()]
    except KeyError:
        names = ", ".join(IpProtocol.__members__)
        raise ValueError(f"protocol: {name!r} must be one of {names}, or a number below 256") from None

"""Reads the IP addresses of all devices in a network namespace through rtnetlink."""

import socket
import sys
from collections.abc import Iterator
from typing import Final, NamedTuple

from cilia.runtime.netlink.requests import IFA_ADDRESS, IFA_LOCAL, IFADDRMSG, RTM_GETADDR
from cilia.runtime.netlink.rtnetlink import RtNetlink, attributes

IFA_BROADCAST, IFA_FLAGS = 4, 8
IFA_F_DADFAILED: Final = 0x08
IFA_F_TEMPORARY, IFA_F_DEPRECATED = 0x01, 0x20
RT_SCOPE_UNIVERSE: Final = 0
FAMILIES: Final = {socket.AF_INET: 4, socket.AF_INET6: 16}
"""Bytes of an address of each family."""


class DeviceAddress(NamedTuple):
    """An address of a device; addresses as bytes in network order."""

    address: bytes
    prefix_bits: int
    ifindex: int
    broadcast: bytes = b""
    """Broadcast address that was set; empty: none."""
    is_global: bool = True
    """The address has global scope."""
    is_duplicate: bool = False
    """Duplicate address detection failed, so the kernel does not use the address."""
    is_transient: bool = False
    """It is a temporary or deprecated IPv6 address."""


def read_addresses(netlink: RtNetlink) -> Iterator[DeviceAddress]:
    """Yield the addresses of all devices, of both families."""
    for payload in netlink.dump(RTM_GETADDR, bytes(IFADDRMSG.size)):
        family, bits, flags, scope, ifindex = IFADDRMSG.unpack_from(payload)
        given = attributes(payload[IFADDRMSG.size :])
        address = given.get(IFA_LOCAL) or given.get(IFA_ADDRESS, b"")
        if len(address) != FAMILIES.get(family):
            continue
        flags |= int.from_bytes(given.get(IFA_FLAGS, b""), sys.byteorder)
        yield DeviceAddress(
            address,
            bits,
            ifindex,
            given.get(IFA_BROADCAST, b""),
            is_global=scope == RT_SCOPE_UNIVERSE,
            is_duplicate=bool(flags & IFA_F_DADFAILED),
            is_transient=family == socket.AF_INET6 and bool(flags & (IFA_F_TEMPORARY | IFA_F_DEPRECATED)),
        )

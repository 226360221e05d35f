"""Reads the kernel's ARP and NDP entries. Layouts follow linux/neighbour.h."""

import os
import struct
from socket import AF_INET, AF_INET6
from typing import Final

from cilia.runtime.netlink.requests import NDA_DST, NUD_PERMANENT
from cilia.runtime.netlink.rtnetlink import RtNetlink, attribute, attributes

RTM_DELNEIGH, RTM_GETNEIGH = 29, 30
NDA_CACHEINFO: Final = 3
NUD_INCOMPLETE, NUD_FAILED = 0x01, 0x20
NDMSG: Final = struct.Struct("=BxxxiHxx")
"""Family, device and state."""


def read_permanent_neighbours(netlink: RtNetlink) -> set[tuple[int, bytes]]:
    """Return the device and the IP address of each permanent entry."""
    found = set()
    for payload in netlink.dump(RTM_GETNEIGH, bytes(NDMSG.size)):
        _, index, state = NDMSG.unpack_from(payload)
        if state & NUD_PERMANENT:
            found.add((index, attributes(payload[NDMSG.size :]).get(NDA_DST, b"")))
    return found


def is_unresolved(netlink: RtNetlink, index: int, address: bytes, seconds: float) -> bool:
    """Return True if a packet needed a neighbour within ``seconds``, and it has not replied."""
    request = NDMSG.pack(AF_INET if len(address) == 4 else AF_INET6, index, 0) + attribute(NDA_DST, address)
    try:
        payload = netlink.get(RTM_GETNEIGH, request)
    except FileNotFoundError:
        return False
    _, unused_ticks = struct.unpack_from("=II", attributes(payload[NDMSG.size :])[NDA_CACHEINFO])
    _, _, state = NDMSG.unpack_from(payload)
    return bool(state & (NUD_INCOMPLETE | NUD_FAILED) and unused_ticks < seconds * os.sysconf("SC_CLK_TCK"))

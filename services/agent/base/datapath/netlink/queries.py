"""Looks up network devices, their properties and their neighbours."""

import os
import socket
import struct
import sys
from fcntl import ioctl
from socket import AF_INET, AF_INET6
from typing import Final, NamedTuple

from cilia.runtime.netlink.requests import (
    IFF_UP,
    IFINFOMSG,
    IFLA_ADDRESS,
    IFLA_IFNAME,
    IFLA_INFO_KIND,
    IFLA_LINK_NETNSID,
    IFLA_LINKINFO,
    IFLA_MTU,
    NDA_DST,
    NETNSA_FD,
    NETNSA_NSID,
    NUD_PERMANENT,
    RTM_GETLINK,
    RTM_GETNSID,
)
from cilia.runtime.netlink.rtnetlink import RtNetlink, attribute, attributes

_SIOCGIFHWADDR: Final = 0x8927  # linux/sockios.h; struct ifreq: name, family, address
ARPHRD_ETHER, ARPHRD_LOOPBACK = 1, 772
_IFF_LOWER_UP, _IFLA_MASTER, _IFLA_CARRIER_CHANGES = 1 << 16, 10, 35
_IFREQ_BYTES, _ADDRESS = 40, slice(18, 24)
RTM_DELNEIGH, RTM_GETNEIGH = 29, 30
NDA_CACHEINFO: Final = 3
NUD_INCOMPLETE, NUD_FAILED = 0x01, 0x20
NDMSG: Final = struct.Struct("=BxxxiHxx")
"""Family, device and state."""


class Link(NamedTuple):
    """A device."""

    name: str
    mtu_bytes: int
    other_netns: int | None = None
    """ID of the network namespace of a veth's peer; None if the peer is in this namespace."""
    kind: str = ""
    """Kind of a virtual device, such as ``veth``; empty for hardware."""
    link_type: int = ARPHRD_ETHER
    master: int = 0
    """Index of the bond, bridge or VRF that the device belongs to; 0: none."""
    is_up: bool = True
    has_carrier: bool = True


class Carrier(NamedTuple):
    """State of a device's connection to its link."""

    is_up: bool
    changes: int
    """Number of carrier transitions, including brief ones."""
    mac: bytes


def ifindex(name: str) -> int:
    """Return the index of a device in the thread's namespace, 0 if there is none."""
    try:
        return socket.if_nametoindex(name)
    except OSError:
        return 0


def device_name(index: int) -> str:
    """Return the name of a device in the thread's namespace; empty if there is none."""
    try:
        return socket.if_indextoname(index)
    except OSError:
        return ""


def has_device(index: int) -> bool:
    """Return true if the thread's namespace has a device with this index."""
    return bool(device_name(index))


def mac_of(name: str) -> str:
    """Return the MAC address of a device in the thread's namespace; empty if there is none."""
    with socket.socket() as probe:
        try:
            response = ioctl(probe, _SIOCGIFHWADDR, name.encode().ljust(_IFREQ_BYTES, b"\0"))
        except OSError:
            return ""
    return response[_ADDRESS].hex(":")


def read_links(netlink: RtNetlink) -> dict[int, Link]:
    """Return all devices, by index."""
    found = {}
    for payload in netlink.dump(RTM_GETLINK, bytes(IFINFOMSG.size)):
        given = attributes(payload[IFINFOMSG.size :])
        mtu = int.from_bytes(given.get(IFLA_MTU, b""), sys.byteorder)
        kind = attributes(given.get(IFLA_LINKINFO, b"")).get(IFLA_INFO_KIND, b"").rstrip(b"\0").decode()
        other = _signed(given[IFLA_LINK_NETNSID]) if kind == "veth" and IFLA_LINK_NETNSID in given else None
        name = given[IFLA_IFNAME].rstrip(b"\0").decode(errors="replace")  # names need not be UTF-8
        _, link_type, index, flags, _ = IFINFOMSG.unpack_from(payload)
        master = _signed(given.get(_IFLA_MASTER, b""))
        is_up, has_carrier = bool(flags & IFF_UP), bool(flags & _IFF_LOWER_UP)
        found[index] = Link(name, mtu, other, kind, link_type, master, is_up, has_carrier)
    return found


def read_carrier(index: int) -> Carrier:
    """Return the carrier of a device in the thread's namespace; only Ethernet has one."""
    with RtNetlink() as netlink:
        payload = netlink.get(RTM_GETLINK, IFINFOMSG.pack(0, 0, index, 0, 0))
    _, kind, _, flags, _ = IFINFOMSG.unpack_from(payload)
    given = attributes(payload[IFINFOMSG.size :])
    is_up = kind == ARPHRD_ETHER and bool(flags & _IFF_LOWER_UP)
    return Carrier(is_up, _signed(given[_IFLA_CARRIER_CHANGES]), given.get(IFLA_ADDRESS, b""))


def netns_id(netlink: RtNetlink, netns: int) -> int:
    """Return the ID of a network namespace (a descriptor) in the socket's namespace, or -1."""
    response = netlink.get(RTM_GETNSID, bytes(4) + attribute(NETNSA_FD, struct.pack("=I", netns)))
    return _signed(attributes(response[4:])[NETNSA_NSID])


def _signed(value: bytes) -> int:
    return int.from_bytes(value, sys.byteorder, signed=True)


# Reads the kernel's ARP and NDP entries. Layouts follow linux/neighbour.h.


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

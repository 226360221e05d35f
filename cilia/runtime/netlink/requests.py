"""Builds the :class:`RtNetlink` requests for links, addresses, neighbours and routes.

Layouts are those of linux/if_link.h, linux/if_addr.h, linux/neighbour.h and linux/rtnetlink.h.
"""

import socket
import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from cilia.runtime.netlink.rtnetlink import NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, Request, attribute

RTM_NEWLINK, RTM_DELLINK, RTM_GETLINK, RTM_SETLINK = 16, 17, 18, 19
RTM_NEWADDR, RTM_DELADDR, RTM_GETADDR, RTM_NEWROUTE, RTM_NEWNEIGH = 20, 21, 22, 24, 28
RTM_NEWRULE, RTM_DELRULE, RTM_GETNSID = 32, 33, 90
IFLA_ADDRESS, IFLA_IFNAME, IFLA_MTU, IFLA_LINKINFO, IFLA_AF_SPEC, IFLA_NET_NS_FD = 1, 3, 4, 18, 26, 28
IFLA_GROUP: Final = 27
IFLA_LINK_NETNSID: Final = 37
IFLA_INFO_KIND, IFLA_INFO_DATA, VETH_INFO_PEER = 1, 2, 1
IFLA_VXLAN_LEARNING, IFLA_VXLAN_PORT, IFLA_VXLAN_COLLECT_METADATA = 7, 15, 25
IFLA_INET6_ADDR_GEN_MODE: Final = 8
IN6_ADDR_GEN_MODE_NONE: Final = 1
FRA_IIFNAME, FRA_PRIORITY, FRA_FWMARK, FR_ACT_TO_TBL = 3, 6, 10, 1
IFA_ADDRESS, IFA_LOCAL = 1, 2
IFA_F_NODAD: Final = 2
NDA_DST, NDA_LLADDR = 1, 2
NETNSA_NSID, NETNSA_FD = 1, 3
NUD_PERMANENT: Final = 0x80
RTA_DST, RTA_OIF, RTA_GATEWAY, RTA_PRIORITY = 1, 4, 5, 6
RT_TABLE_MAIN: Final = 254
RT_TABLE_LOCAL: Final = 255
RTPROT_STATIC: Final = 4
RT_SCOPE_UNIVERSE, RT_SCOPE_LINK, RT_SCOPE_HOST = 0, 253, 254
RTN_UNICAST, RTN_LOCAL, RTN_THROW = 1, 2, 9
LOOPBACK: Final = 1
RTNH_F_ONLINK: Final = 4
IFF_UP, IFF_NOARP = 1, 0x80

IFINFOMSG: Final = struct.Struct("=BxHiII")
IFADDRMSG: Final = struct.Struct("=4BI")

_NEIGHBOUR: Final = struct.Struct("=BxxxiHBB")
_ROUTE: Final = struct.Struct("=8BI")
_CREATE_FLAGS: Final = NLM_F_CREATE | NLM_F_EXCL
_REPLACE_FLAGS: Final = NLM_F_CREATE | NLM_F_REPLACE


def new_veth(name: str, mac: str, *, peer: str, peer_mac: str, peer_netns: int, mtu_bytes: int) -> Request:
    """Create a veth pair, with the peer in the namespace whose descriptor is ``peer_netns``."""
    other = _link_attrs(peer, mtu_bytes, peer_mac) + attribute(IFLA_NET_NS_FD, _u32(peer_netns))
    return _new_veth(_link_attrs(name, mtu_bytes, mac), other)


def new_local_veth(name: str, *, peer: str, mtu_bytes: int, indexes: tuple[int, int] = (0, 0)) -> Request:
    """Create a veth pair in the current namespace. For an index of 0, the kernel chooses one."""
    return _new_veth(_link_attrs(name, mtu_bytes), _link_attrs(peer, mtu_bytes), indexes)


def new_vxlan(name: str, port: int, ifindex: int = 0) -> Request:
    """Create a VXLAN device in external (collect metadata) mode, with learning disabled."""
    options = attribute(IFLA_VXLAN_COLLECT_METADATA, b"\1") + attribute(IFLA_VXLAN_LEARNING, b"\0")
    options += attribute(IFLA_VXLAN_PORT, struct.pack("!H", port))
    return _new_link("vxlan", attribute(IFLA_IFNAME, name.encode() + b"\0"), options, ifindex)


def new_wireguard(name: str) -> Request:
    """Create a WireGuard device."""
    return _new_link("wireguard", attribute(IFLA_IFNAME, name.encode() + b"\0"), b"", 0)


def delete_link(name: str) -> Request:
    """Delete a device. Deleting a veth also deletes its peer."""
    return Request(RTM_DELLINK, 0, _link() + attribute(IFLA_IFNAME, name.encode() + b"\0"))


def set_group(name: str, group: int) -> Request:
    """Put a device into a group."""
    return Request(
        RTM_SETLINK, 0, _link() + attribute(IFLA_IFNAME, name.encode() + b"\0") + attribute(IFLA_GROUP, _u32(group))
    )


def delete_group(group: int) -> Request:
    """Delete all devices of a group, and their veth peers, in one operation."""
    return Request(RTM_DELLINK, 0, _link() + attribute(IFLA_GROUP, _u32(group)))


def set_up(ifindex: int) -> Request:
    """Bring a device up."""
    return Request(RTM_SETLINK, 0, _link(ifindex, IFF_UP, IFF_UP))


def set_mtu(ifindex: int, mtu_bytes: int) -> Request:
    """Set the MTU of a device."""
    return Request(RTM_SETLINK, 0, _link(ifindex) + attribute(IFLA_MTU, _u32(mtu_bytes)))


def disable_arp(ifindex: int) -> Request:
    """Disable ARP and neighbour discovery on a device (IFF_NOARP)."""
    return Request(RTM_SETLINK, 0, _link(ifindex, IFF_NOARP, IFF_NOARP))


def sync_link_state(ifindex: int) -> Request:
    """Query a link, which since Linux 6.8 also applies its pending carrier change.

    Otherwise the kernel applies the change later, under RTNL, and until then the device drops
    outgoing packets.
    """
    return Request(RTM_GETLINK, 0, _link(ifindex))


def disable_link_local(ifindex: int) -> Request:
    """Disable a device's IPv6 link-local address, whose solicitations would count as drops."""
    mode = attribute(IFLA_INET6_ADDR_GEN_MODE, bytes([IN6_ADDR_GEN_MODE_NONE]))
    return Request(RTM_SETLINK, 0, _link(ifindex) + attribute(IFLA_AF_SPEC, attribute(socket.AF_INET6, mode)))


def add_address(ifindex: int, address: str, scope: int = RT_SCOPE_UNIVERSE) -> Request:
    """Add a /32 or /128 address to a device, without duplicate address detection."""
    parsed = ip_address(address)
    head = IFADDRMSG.pack(_family(parsed), parsed.max_prefixlen, IFA_F_NODAD, scope, ifindex)
    packed = parsed.packed
    return Request(RTM_NEWADDR, _CREATE_FLAGS, head + attribute(IFA_LOCAL, packed) + attribute(IFA_ADDRESS, packed))


def delete_address(ifindex: int, address: str) -> Request:
    """Remove an address that :func:`add_address` added."""
    parsed = ip_address(address)
    head = IFADDRMSG.pack(_family(parsed), parsed.max_prefixlen, 0, RT_SCOPE_UNIVERSE, ifindex)
    return Request(RTM_DELADDR, 0, head + attribute(IFA_LOCAL, parsed.packed))


def set_neighbour(ifindex: int, address: str, mac: str) -> Request:
    """Add or replace a permanent neighbour entry."""
    parsed = ip_address(address)
    head = _NEIGHBOUR.pack(_family(parsed), ifindex, NUD_PERMANENT, 0, 0)
    return Request(
        RTM_NEWNEIGH, _REPLACE_FLAGS, head + attribute(NDA_DST, parsed.packed) + attribute(NDA_LLADDR, _mac_bytes(mac))
    )


def set_host_route(ifindex: int, address: str) -> Request:
    """Add or replace a link-scope route to a single address."""
    parsed = ip_address(address)
    family, bits = _family(parsed), parsed.max_prefixlen
    head = _ROUTE.pack(family, bits, 0, 0, RT_TABLE_MAIN, RTPROT_STATIC, RT_SCOPE_LINK, RTN_UNICAST, 0)
    return Request(RTM_NEWROUTE, _REPLACE_FLAGS, head + attribute(RTA_DST, parsed.packed) + _oif(ifindex))


def add_default_route(ifindex: int, gateway: str, table: int = RT_TABLE_MAIN, *, metric: int = 0) -> Request:
    """Add a default route with the flag ``onlink``, so that the gateway may have any address."""
    parsed = ip_address(gateway)
    head = _ROUTE.pack(_family(parsed), 0, 0, 0, table, RTPROT_STATIC, RT_SCOPE_UNIVERSE, RTN_UNICAST, RTNH_F_ONLINK)
    head += attribute(RTA_PRIORITY, _u32(metric)) if metric else b""
    return Request(RTM_NEWROUTE, _CREATE_FLAGS, head + attribute(RTA_GATEWAY, parsed.packed) + _oif(ifindex))


def deliver_locally(family: int, device: str, table: int) -> list[Request]:
    """Deliver all packets from a device to local sockets, by a rule and a table below 253."""
    route = _ROUTE.pack(family, 0, 0, 0, table, RTPROT_STATIC, RT_SCOPE_HOST, RTN_LOCAL, 0)
    return [
        _new_rule(family, table, attribute(FRA_IIFNAME, device.encode() + b"\0")),
        Request(RTM_NEWROUTE, _CREATE_FLAGS, route + _oif(LOOPBACK)),
    ]


def delete_local_rule() -> Request:
    """Delete the IPv4 rule that looks up the routing table ``local``."""
    return Request(RTM_DELRULE, 0, _ROUTE.pack(socket.AF_INET, 0, 0, 0, RT_TABLE_LOCAL, 0, 0, FR_ACT_TO_TBL, 0))


def route_all_locally(exceptions: list[str]) -> list[Request]:
    """Enter every IPv4 address but ``exceptions`` into the table ``local``."""
    throw = _ROUTE.pack(socket.AF_INET, 32, 0, 0, RT_TABLE_LOCAL, RTPROT_STATIC, RT_SCOPE_UNIVERSE, RTN_THROW, 0)
    local = _ROUTE.pack(socket.AF_INET, 0, 0, 0, RT_TABLE_LOCAL, RTPROT_STATIC, RT_SCOPE_HOST, RTN_LOCAL, 0)
    routes = [throw + attribute(RTA_DST, IPv4Address(each).packed) for each in exceptions]
    return [Request(RTM_NEWROUTE, _CREATE_FLAGS, each) for each in (*routes, local + _oif(LOOPBACK))]


def route_by_mark(family: int, mark: int, table: int) -> Request:
    """Route the packets that have a mark by a table below 253."""
    return _new_rule(family, table, attribute(FRA_FWMARK, _u32(mark)))


def _new_rule(family: int, table: int, selector: bytes) -> Request:
    """Add a rule with its table's ID as the priority.

    Without an explicit priority, repeating the request would add a duplicate rule.
    """
    head = _ROUTE.pack(family, 0, 0, 0, table, 0, 0, FR_ACT_TO_TBL, 0)  # struct fib_rule_hdr
    return Request(RTM_NEWRULE, _CREATE_FLAGS, head + attribute(FRA_PRIORITY, _u32(table)) + selector)


def _link(ifindex: int = 0, flags: int = 0, change: int = 0) -> bytes:
    return IFINFOMSG.pack(socket.AF_UNSPEC, 0, ifindex, flags, change)


def _new_veth(end: bytes, other: bytes, indexes: tuple[int, int] = (0, 0)) -> Request:
    return _new_link("veth", end, attribute(VETH_INFO_PEER, _link(indexes[1]) + other), indexes[0])


def _new_link(kind: str, given: bytes, options: bytes, ifindex: int) -> Request:
    info = attribute(IFLA_INFO_KIND, kind.encode() + b"\0") + attribute(IFLA_INFO_DATA, options)
    return Request(RTM_NEWLINK, _CREATE_FLAGS, _link(ifindex) + given + attribute(IFLA_LINKINFO, info))


def _link_attrs(name: str, mtu_bytes: int, mac: str = "") -> bytes:
    text = attribute(IFLA_IFNAME, name.encode() + b"\0") + attribute(IFLA_MTU, _u32(mtu_bytes))
    return text + (attribute(IFLA_ADDRESS, _mac_bytes(mac)) if mac else b"")


def _oif(ifindex: int) -> bytes:
    return attribute(RTA_OIF, _u32(ifindex))


def _family(address: IPv4Address | IPv6Address) -> int:
    return socket.AF_INET if address.version == 4 else socket.AF_INET6


def _mac_bytes(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def _u32(value: int) -> bytes:
    return struct.pack("=I", value)

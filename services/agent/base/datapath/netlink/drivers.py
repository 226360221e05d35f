"""Reads the kind of each network device and its XDP features, to decide where XDP is safe.

The message formats are in linux/genetlink.h and linux/netdev.h.
"""

import struct
import sys
from typing import Final, NamedTuple

from cilia.runtime.netlink.requests import IFINFOMSG, IFLA_IFNAME, IFLA_INFO_KIND, IFLA_LINKINFO, RTM_GETLINK
from cilia.runtime.netlink.rtnetlink import RtNetlink, attribute, attributes

IFLA_LINK: Final = 5
NETLINK_GENERIC: Final = 16
GENL_ID_CTRL, CTRL_CMD_GETFAMILY, CTRL_ATTR_FAMILY_ID, CTRL_ATTR_FAMILY_NAME = 16, 3, 1, 2
NETDEV_CMD_DEV_GET, NETDEV_A_DEV_IFINDEX, NETDEV_A_DEV_XDP_FEATURES = 1, 1, 3
NETDEV_XDP_ACT_NDO_XMIT: Final = 4
GENLMSGHDR: Final = struct.Struct("=BB2x")


class Driver(NamedTuple):
    """Driver of a device."""

    device: str
    kind: str
    """Kind of a virtual device, such as ``veth``; empty: hardware."""
    lower: int
    """Index of the lower device, such as a VLAN's parent; 0 if there is none."""


def read_drivers() -> dict[int, Driver]:
    """Return the drivers of all devices, by index."""
    found = {}
    with RtNetlink() as netlink:
        for payload in netlink.dump(RTM_GETLINK, bytes(IFINFOMSG.size)):
            given = attributes(payload[IFINFOMSG.size :])
            kind = attributes(given.get(IFLA_LINKINFO, b"")).get(IFLA_INFO_KIND, b"")
            lower = int.from_bytes(given.get(IFLA_LINK, b""), sys.byteorder)
            found[IFINFOMSG.unpack_from(payload)[2]] = Driver(_text(given[IFLA_IFNAME]), _text(kind), lower)
    return found


def netdev_family() -> int:
    """Return the ID of the netlink family that reports XDP features (Linux 6.3), or 0."""
    name = attribute(CTRL_ATTR_FAMILY_NAME, b"netdev\0")
    try:
        return _query_int(GENL_ID_CTRL, CTRL_CMD_GETFAMILY, name, CTRL_ATTR_FAMILY_ID)
    except FileNotFoundError:
        return 0


def transmits_xdp(ifindex: int) -> bool:
    """Return True if a device reports that it can transmit XDP frames."""
    if not (family := netdev_family()):
        return False
    device = attribute(NETDEV_A_DEV_IFINDEX, struct.pack("=I", ifindex))
    return bool(_query_int(family, NETDEV_CMD_DEV_GET, device, NETDEV_A_DEV_XDP_FEATURES) & NETDEV_XDP_ACT_NDO_XMIT)


def _query_int(family: int, command: int, subject: bytes, wanted: int) -> int:
    with RtNetlink(NETLINK_GENERIC) as netlink:
        response = netlink.get(family, GENLMSGHDR.pack(command, 1) + subject)
    return int.from_bytes(attributes(response[GENLMSGHDR.size :])[wanted], sys.byteorder)


def _text(value: bytes) -> str:
    return value.rstrip(b"\0").decode(errors="replace")

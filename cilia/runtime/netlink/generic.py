"""Generic netlink, whose families get their message type at run time (linux/genetlink.h)."""

import struct
import sys
from typing import Final

from cilia.runtime.netlink.rtnetlink import RtNetlink, attribute, attributes

NETLINK_GENERIC: Final = 16
NLA_F_NESTED: Final = 0x8000
GENLMSGHDR: Final = struct.Struct("=BBxx")
"""Command and version."""
GENL_ID_CTRL, CTRL_CMD_GETFAMILY = 16, 3
CTRL_ATTR_FAMILY_ID, CTRL_ATTR_FAMILY_NAME = 1, 2


def find_family(name: str) -> int | None:
    """Return a family's message type, or None if the kernel lacks the family.

    The kernel loads the family's module if necessary.
    """
    request = GENLMSGHDR.pack(CTRL_CMD_GETFAMILY, 1) + attribute(CTRL_ATTR_FAMILY_NAME, name.encode() + b"\0")
    with RtNetlink(NETLINK_GENERIC) as netlink:
        try:
            response = netlink.get(GENL_ID_CTRL, request)
        except FileNotFoundError:
            return None
    return int.from_bytes(attributes(response[GENLMSGHDR.size :])[CTRL_ATTR_FAMILY_ID], sys.byteorder)


def kernel_has_wireguard() -> bool:
    """Return True if WireGuard is built into the kernel, or its module can be loaded."""
    return find_family("wireguard") is not None

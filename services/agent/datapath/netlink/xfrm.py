"""Detects the host's IPsec policies (linux/xfrm.h). They apply only to packets that pass through
the host's network stack.
"""

import errno
import struct
from typing import Final

from cilia.netlink.rtnetlink import RtNetlink, attributes

NETLINK_XFRM: Final = 6
XFRMGRP_POLICY: Final = 0x8
XFRM_MSG_GETSPDINFO: Final = 0x25
XFRMA_SPD_INFO: Final = 1


def has_ipsec_policies() -> bool:
    """Return true if the thread's network namespace has policies other than those of sockets."""
    try:
        with RtNetlink(NETLINK_XFRM) as netlink:
            response = netlink.get(XFRM_MSG_GETSPDINFO, bytes(4))
    except OSError as error:
        if error.errno == errno.EPROTONOSUPPORT:
            return False
        raise
    return any(struct.unpack_from("=3I", attributes(response[4:])[XFRMA_SPD_INFO]))  # in, out, forward

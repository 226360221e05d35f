"""Reads the host's IPsec policies (linux/xfrm.h). They apply only to packets that pass through
the host's network stack.
"""

import errno
import socket
import struct
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final, NamedTuple

from cilia.runtime.netlink.rtnetlink import RtNetlink, attributes

NETLINK_XFRM: Final = 6
XFRMGRP_POLICY: Final = 0x8
XFRM_MSG_GETPOLICY: Final = 0x15
XFRM_MSG_GETSPDINFO: Final = 0x25
XFRMA_SPD_INFO: Final = 1
XFRMA_TMPL: Final = 5
XFRMA_IF_ID: Final = 31
XFRM_POLICY_OUT: Final = 1
XFRM_POLICY_BLOCK: Final = 1
_POLICY: Final = struct.Struct("=16s16s8xHBB116xBB6x")
"""``struct xfrm_userpolicy_info``: addresses, family, prefix lengths, direction and action."""


class IpsecSelector(NamedTuple):
    """The addresses that an IPsec policy matches."""

    source: IPv4Network | IPv6Network
    destination: IPv4Network | IPv6Network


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


def read_outbound_selectors() -> list[IpsecSelector]:
    """Return the selectors of the outbound policies that transform or block packets.

    Policies of xfrm interfaces are left out, because they apply only to packets that are routed to
    their device. A selector's protocol, ports, device and mark are not read.
    """
    try:
        with RtNetlink(NETLINK_XFRM) as netlink:
            policies = netlink.dump(XFRM_MSG_GETPOLICY, b"")
    except OSError as error:
        if error.errno == errno.EPROTONOSUPPORT:
            return []
        raise
    found = []
    for policy in policies:
        destination, source, family, destination_bits, source_bits, direction, action = _POLICY.unpack_from(policy)
        given = attributes(policy[_POLICY.size :])
        is_bypass = action != XFRM_POLICY_BLOCK and XFRMA_TMPL not in given
        if direction == XFRM_POLICY_OUT and not is_bypass and XFRMA_IF_ID not in given:
            found.append(
                IpsecSelector(_network(family, source, source_bits), _network(family, destination, destination_bits))
            )
    return found


def _network(family: int, address: bytes, prefix_bits: int) -> IPv4Network | IPv6Network:
    return ip_network((address[:4] if family == socket.AF_INET else address, prefix_bits), strict=False)

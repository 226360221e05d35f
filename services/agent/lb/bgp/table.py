"""Reads and writes the kernel blackhole routes that tell BIRD which prefixes to advertise.

Calls block on the kernel's RTNL lock and must run in the worker thread.
"""

import errno
import os
import struct
import sys
from collections.abc import Iterable
from ipaddress import ip_network
from typing import Final, NamedTuple

from cilia.bird.config import KERNEL_TABLE
from cilia.netlink.rtnetlink import NLM_F_CREATE, NLM_F_REPLACE, Request, RtNetlink, attribute, attributes
from services.agent.network.routes.table import (
    FAMILIES,
    RT_TABLE_MAIN,
    RTA_DST,
    RTM_DELROUTE,
    RTM_GETROUTE,
    RTM_NEWROUTE,
    RTMSG,
)

PROTOCOL: Final = 0xCB
"""Origin of the routes. It is outside the numbers that FRR takes for its own and deletes."""
RTN_BLACKHOLE: Final = 6
RTA_PRIORITY, RTA_TABLE = 6, 15


class Blackhole(NamedTuple):
    """A kernel route. Routes that differ only in their metric can exist together."""

    prefix: str
    metric: int
    table: int = KERNEL_TABLE


def loop_guard(prefix: str) -> Blackhole:
    """Return the route that keeps an aggregate's unused addresses from going back to the router."""
    return Blackhole(prefix, 0xFFFF_FFF0, RT_TABLE_MAIN)


def read_routes() -> list[Blackhole]:
    """Return all routes with this module's protocol number."""
    found = []
    with RtNetlink() as netlink:
        for version, family in FAMILIES.items():
            for payload in netlink.dump(RTM_GETROUTE, RTMSG.pack(family, 0, 0, 0, 0, PROTOCOL, 0, 0, 0)):
                if (payload[0], payload[5], payload[7]) == (family, PROTOCOL, RTN_BLACKHOLE):
                    given = attributes(payload[RTMSG.size :])
                    prefix = ip_network((given.get(RTA_DST, bytes(4 if version == 4 else 16)), payload[1]))
                    numbers = (int.from_bytes(given.get(key, b""), sys.byteorder) for key in (RTA_PRIORITY, RTA_TABLE))
                    found.append(Blackhole(str(prefix), *numbers))
    return found


def write_routes(added: Iterable[Blackhole], removed: Iterable[Blackhole]) -> None:
    """Add routes and then remove others, so that a prefix that changes its class is never absent.

    Raises:
        OSError: The kernel refused a route. All the others were written.
    """
    requests = [Request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, _pack(route)) for route in added]
    requests += (Request(RTM_DELROUTE, 0, _pack(route)) for route in removed)
    with RtNetlink() as netlink:
        for error in set(netlink.call_many(requests)) - {0, errno.ESRCH}:
            raise OSError(error, os.strerror(error))


def _pack(route: Blackhole) -> bytes:
    network = ip_network(route.prefix)
    return (
        RTMSG.pack(FAMILIES[network.version], network.prefixlen, 0, 0, 0, PROTOCOL, 0, RTN_BLACKHOLE, 0)
        + attribute(RTA_DST, network.network_address.packed)
        + attribute(RTA_PRIORITY, struct.pack("=I", route.metric))
        + attribute(RTA_TABLE, struct.pack("=I", route.table))
    )

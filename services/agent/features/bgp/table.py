"""Reads and writes the kernel routes that tell BIRD which prefixes to advertise.

The routes lead to ``cilia_net``, because systemd-networkd keeps the routes of a device that it does
not manage. It deletes blackhole routes unless their protocol is ``kernel``, which BIRD 2.0 ignores.

Calls block on the kernel's RTNL lock and must run in the worker thread.
"""

import errno
import os
import struct
import sys
from collections.abc import Iterable
from ipaddress import ip_network
from typing import Final, NamedTuple

from cilia.kernel.bird.config import KERNEL_TABLE
from cilia.runtime.netlink.rtnetlink import (
    HEADER,
    NLM_F_CREATE,
    NLM_F_REPLACE,
    Request,
    RtNetlink,
    attribute,
    attributes,
)
from services.agent.base.datapath.loader.devices import NET
from services.agent.base.datapath.netlink.notifications import TYPE
from services.agent.base.datapath.netlink.queries import ifindex
from services.agent.core.routes.table import (
    FAMILIES,
    RT_SCOPE_NOWHERE,
    RT_TABLE_MAIN,
    RTA_DST,
    RTA_OIF,
    RTM_DELROUTE,
    RTM_GETROUTE,
    RTM_NEWROUTE,
    RTMSG,
    RTN_UNICAST,
)

PROTOCOL: Final = 0xCB
"""Origin of the routes. It is outside the numbers that FRR takes for its own and deletes."""
RTN_BLACKHOLE: Final = 6
RTA_PRIORITY, RTA_TABLE = 6, 15


class Blackhole(NamedTuple):
    """A route that delivers no packet. Routes that differ only in their metric can coexist."""

    prefix: str
    metric: int
    table: int = KERNEL_TABLE

    @property
    def has_device(self) -> bool:
        """Whether the route should lead to ``cilia_net``."""
        return self.table == KERNEL_TABLE


def loop_guard(prefix: str) -> Blackhole:
    """Return the route that keeps an aggregate's unused addresses from going back to the router."""
    return Blackhole(prefix, 0xFFFF_FFF0, RT_TABLE_MAIN)


def read_routes() -> list[Blackhole]:
    """Return all routes with this module's protocol number."""
    found = []
    with RtNetlink() as netlink:
        for family in FAMILIES.values():
            for payload in netlink.dump(RTM_GETROUTE, RTMSG.pack(family, 0, 0, 0, 0, PROTOCOL, 0, 0, 0)):
                if payload[0] == family and (route := _parse(payload)):
                    found.append(route)
    return found


def parse_notification(notification: bytes) -> Blackhole | None:
    """Return the deleted route of this module, or the route that another program has replaced."""
    payload, is_deleted = notification[HEADER.size :], TYPE.unpack_from(notification)[0] == RTM_DELROUTE
    return _parse_key(payload) if is_deleted == (payload[5] == PROTOCOL) else None


def write_routes(added: Iterable[Blackhole], removed: Iterable[Blackhole]) -> None:
    """Add routes and then remove others, so that a prefix that changes its class is never absent.

    Raises:
        OSError: The kernel refused a route. All the others were written.
    """
    # In this order, BIRD's best route changes only once when a prefix loses several routes.
    routes, removed, device = sorted(added), sorted(removed, reverse=True), ifindex(NET)
    with RtNetlink() as netlink:
        errors = netlink.call_many([_add(route, device if route.has_device else 0) for route in routes])
        # The device may be down, or have no IPv6.
        requests = [_add(route, 0) for route, error in zip(routes, errors, strict=True) if error]
        requests += (Request(RTM_DELROUTE, 0, _pack(route, RT_SCOPE_NOWHERE, 0)) for route in removed)
        for error in set(netlink.call_many(requests)) - {0, errno.ESRCH}:
            raise OSError(error, os.strerror(error))


def _parse(payload: bytes) -> Blackhole | None:
    if payload[5] != PROTOCOL:
        return None
    route = _parse_key(payload)
    return route if route.table == KERNEL_TABLE or payload[7] == RTN_BLACKHOLE else None


def _parse_key(payload: bytes) -> Blackhole:
    given = attributes(payload[RTMSG.size :])
    prefix = ip_network((given.get(RTA_DST, bytes(4 if payload[0] == FAMILIES[4] else 16)), payload[1]))
    metric, table = (int.from_bytes(given.get(key, b""), sys.byteorder) for key in (RTA_PRIORITY, RTA_TABLE))
    return Blackhole(str(prefix), metric, table)


def _add(route: Blackhole, device: int) -> Request:
    body = _pack(route, 0, RTN_UNICAST if device else RTN_BLACKHOLE)
    if device:
        body += attribute(RTA_OIF, struct.pack("=I", device))
    return Request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, body)


def _pack(route: Blackhole, scope: int, kind: int) -> bytes:
    network = ip_network(route.prefix)
    return (
        RTMSG.pack(FAMILIES[network.version], network.prefixlen, 0, 0, 0, PROTOCOL, scope, kind, 0)
        + attribute(RTA_DST, network.network_address.packed)
        + attribute(RTA_PRIORITY, struct.pack("=I", route.metric))
        + attribute(RTA_TABLE, struct.pack("=I", route.table))
    )

"""Reads and writes the kernel's routes to remote pods.

They carry Cilia's routing protocol number, so that a restarted agent can find them. Calls block on
the kernel's RTNL lock and must run in the worker thread.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Final

from cilia.runtime.netlink.rtnetlink import (
    HEADER,
    NLM_F_CREATE,
    NLM_F_REPLACE,
    Request,
    RtNetlink,
    attribute,
    attributes,
)
from services.agent.base.datapath.netlink.notifications import ROUTE_REPLACED, TYPE
from services.agent.base.reconcile.plan import WriteResult
from services.agent.core.routes.desired import Network, Route, intern_route

PROTOCOL: Final = 0xC1
"""Cilia's routing protocol number (rtm_protocol). iproute2 assigns it to no other protocol."""
RTM_NEWROUTE, RTM_DELROUTE, RTM_GETROUTE = 24, 25, 26
ROUTE_REMOVALS: Final = (RTM_DELROUTE, ROUTE_REPLACED)
RT_TABLE_MAIN: Final = 254
RT_SCOPE_UNIVERSE: Final = 0
RT_SCOPE_NOWHERE: Final = 255  # in a removal: whatever the scope
RTN_UNICAST: Final = 1
RTNH_F_ONLINK: Final = 4
RTA_DST, RTA_OIF, RTA_GATEWAY, RTA_PREFSRC = 1, 4, 5, 7
RTMSG: Final = struct.Struct("=8BI")
FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}


class RouteTable:
    """Reads and writes routes. Use it only in its worker thread, in the node's namespace."""

    def __init__(self) -> None:
        self._netlink = RtNetlink()
        self.known: Iterable[Network] = ()
        """Networks in memory. :meth:`read` returns these objects instead of thousands of copies."""

    def close(self) -> None:
        """Close the netlink socket. The routes remain."""
        self._netlink.close()

    def read(self) -> dict[Network, Route]:
        """Return the IPv4 and IPv6 routes that have Cilia's protocol number."""
        found: dict[Network, Route] = {}
        known = {each: each for each in list(self.known)}  # another thread changes them
        for family in FAMILIES.values():
            request = RTMSG.pack(family, 0, 0, 0, RT_TABLE_MAIN, PROTOCOL, 0, 0, 0)
            for payload in self._netlink.dump(RTM_GETROUTE, request):
                if payload[5] == PROTOCOL:
                    network, route = _parse(payload)
                    found[known.get(network, network)] = intern_route(route)
        return found

    def write(self, changes: Mapping[Network, Route | None]) -> WriteResult[Network]:
        """Add or replace routes, and delete those whose value is None."""
        errors = self._netlink.call_many([_request(network, route) for network, route in changes.items()])
        refused = {
            network: os.strerror(error)
            for (network, route), error in zip(changes.items(), errors, strict=True)
            if error and not (route is None and error == errno.ESRCH)
        }
        return WriteResult(refused)


def read_third_party_routes(netlink: RtNetlink) -> Iterator[tuple[Network, Route]]:
    """Yield the unicast routes that are not Cilia's, of all routing tables."""
    for family in FAMILIES.values():
        for payload in netlink.dump(RTM_GETROUTE, RTMSG.pack(family, 0, 0, 0, 0, 0, 0, 0, 0)):
            found, _, _, _, _, protocol, _, kind, _ = RTMSG.unpack_from(payload)
            if found == family and protocol != PROTOCOL and kind == RTN_UNICAST:
                yield _parse(payload)


def removes_desired(notification: bytes, desired: Mapping[Network, Route]) -> bool:
    """Return True if a notice says that a desired route was deleted, or replaced by another."""
    payload = notification[HEADER.size :]
    is_own, is_deleted = payload[5] == PROTOCOL, TYPE.unpack_from(notification)[0] == RTM_DELROUTE
    if payload[4] != RT_TABLE_MAIN or (is_deleted and not is_own):
        return False
    network, route = _parse(payload)
    return network in desired and (is_deleted or not is_own or not matches_desired(route, desired[network]))


def matches_desired(present: Route, wanted: Route) -> bool:
    """Return True if a kernel route equals the desired one, in which device 0 matches any
    device.
    """
    return (present if wanted.device else present._replace(device=0)) == wanted


def _request(network: Network, route: Route | None) -> Request:
    flags = RTNH_F_ONLINK if route and route.onlink else 0
    head = RTMSG.pack(
        FAMILIES[network.version],
        network.prefixlen,
        0,
        0,
        RT_TABLE_MAIN,
        PROTOCOL,
        RT_SCOPE_UNIVERSE if route else RT_SCOPE_NOWHERE,
        RTN_UNICAST if route else 0,
        flags,
    )
    body = head + attribute(RTA_DST, network.network_address.packed)
    if route is None:
        return Request(RTM_DELROUTE, 0, body)
    body += attribute(RTA_GATEWAY, ip_address(route.gateway).packed)
    if route.device:
        body += attribute(RTA_OIF, struct.pack("=I", route.device))
    if route.source:
        body += attribute(RTA_PREFSRC, ip_address(route.source).packed)
    return Request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, body)


def _parse(payload: bytes) -> tuple[Network, Route]:
    family, prefix_length, *_, flags = RTMSG.unpack_from(payload)
    found = attributes(payload[RTMSG.size :])
    any_address = bytes(4 if family == socket.AF_INET else 16)
    network = ip_network((found.get(RTA_DST, any_address), prefix_length))
    gateway = found.get(RTA_GATEWAY)
    device = found.get(RTA_OIF)
    source = found.get(RTA_PREFSRC)
    return network, Route(
        gateway=socket.inet_ntop(family, gateway) if gateway else "",
        device=int.from_bytes(device, "little") if device else 0,
        source=socket.inet_ntop(family, source) if source else "",
        onlink=bool(flags & RTNH_F_ONLINK),
    )

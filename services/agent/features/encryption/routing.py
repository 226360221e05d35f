"""The routing rules and routes that lead traffic through WireGuard.

::

    priority 5   the node's VXLAN packets        lookup TUNNEL_TABLE: the device, or unreachable
    priority 6   exempt ports and sources        goto 8
    priority 7   TCP, UDP, SCTP and ICMP         lookup NODE_TABLE: one route per node address
    priority 8   nop

Priorities 6 to 8 exist only with node-to-node encryption. These rules match specific IP protocols,
because a strict rp_filter would otherwise apply them to ARP too. Calls block on the kernel's RTNL
lock.
"""

import errno
import os
import socket
import struct
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from typing import Final, NamedTuple

from cilia.runtime.netlink.requests import FR_ACT_TO_TBL, FRA_IIFNAME, RTM_NEWRULE, add_address, delete_address
from cilia.runtime.netlink.rtnetlink import NLM_F_CREATE, NLM_F_REPLACE, Request, RtNetlink, attribute, attributes
from services.agent.core.routes.table import (
    FAMILIES,
    PROTOCOL,
    RT_SCOPE_NOWHERE,
    RTA_DST,
    RTA_OIF,
    RTA_PREFSRC,
    RTM_DELROUTE,
    RTM_GETROUTE,
    RTM_NEWROUTE,
    RTMSG,
    RTN_UNICAST,
)

TUNNEL_TABLE, NODE_TABLE = 0xC11A, 0xC11B
TUNNEL_PRIORITY, EXEMPT_PRIORITY, NODE_PRIORITY, END_PRIORITY = 5, 6, 7, 8
DEVICE_METRIC, UNREACHABLE_METRIC = 1, 2
SCRATCH_ADDRESS: Final = "fe80::c11a"
RTM_DELRULE, RTM_GETRULE = 33, 34
FRA_SRC, FRA_GOTO, FRA_PRIORITY, FRA_TABLE = 2, 4, 6, 15
FRA_PROTOCOL, FRA_IP_PROTO, FRA_SPORT, FRA_DPORT = 21, 22, 23, 24
FR_ACT_GOTO, FR_ACT_NOP = 2, 3
RTA_PRIORITY, RTA_TABLE = 6, 15
RTN_UNREACHABLE: Final = 7
RTPROT_KERNEL: Final = 2
"""Origin of the rules. systemd-networkd deletes the rules of any other origin."""
_ACTIONS: Final = {
    TUNNEL_PRIORITY: (FR_ACT_TO_TBL, FRA_TABLE, TUNNEL_TABLE),
    EXEMPT_PRIORITY: (FR_ACT_GOTO, FRA_GOTO, END_PRIORITY),
    NODE_PRIORITY: (FR_ACT_TO_TBL, FRA_TABLE, NODE_TABLE),
    END_PRIORITY: (FR_ACT_NOP, FRA_TABLE, 0),
}
"""Priority -> the action of its rules, and the attribute and value of the action's argument."""


class Rule(NamedTuple):
    """A rule. Its priority determines its action, and an empty selector matches everything."""

    priority: int
    family: int
    protocol: int = 0
    source_port: int = 0
    destination_port: int = 0
    source: bytes = b""


class RouteKey(NamedTuple):
    """A route to one address, or the IPv4 default route if the destination is empty."""

    table: int
    destination: bytes = b""
    metric: int = DEVICE_METRIC


class NextHop(NamedTuple):
    """A device and the source address to use with it; device 0 means unreachable."""

    device: int = 0
    source: bytes = b""


class Routing(NamedTuple):
    """A set of rules and routes."""

    rules: Set[Rule]
    routes: Mapping[RouteKey, NextHop]


def tunnel_routing(vxlan_port: int, device: int, ipv4: str) -> Routing:
    """Return the routing of the VXLAN tunnel through a device, which is 0 if it is missing."""
    routes = {RouteKey(TUNNEL_TABLE, metric=UNREACHABLE_METRIC): NextHop()}
    if device:
        routes[RouteKey(TUNNEL_TABLE)] = NextHop(device, _pack_address(ipv4))
    return Routing({Rule(TUNNEL_PRIORITY, socket.AF_INET, socket.IPPROTO_UDP, destination_port=vxlan_port)}, routes)


def node_routing(
    device: int,
    *,
    own: Sequence[str],
    nodes: Iterable[str],
    port: int,
    exempt_ports: Sequence[int],
    exempt_sources: Iterable[str],
) -> Routing:
    """Return the routing of node-to-node traffic.

    Args:
        own: The node's registered addresses.
        port: The first WireGuard port.
        exempt_sources: The node's other addresses, which its peers would not accept.
    """
    sources = {_family(each): each for each in map(_pack_address, own)}
    rules = {Rule(EXEMPT_PRIORITY, _family(each), source=each) for each in map(_pack_address, exempt_sources)}
    for family in sources:
        tcp, udp = socket.IPPROTO_TCP, socket.IPPROTO_UDP
        icmp = socket.IPPROTO_ICMP if family == socket.AF_INET else socket.IPPROTO_ICMPV6
        rules |= {Rule(EXEMPT_PRIORITY, family, udp, destination_port=each) for each in (port, port + 1)}
        rules |= {Rule(EXEMPT_PRIORITY, family, tcp, *pair) for each in exempt_ports for pair in ((each, 0), (0, each))}
        rules |= {Rule(NODE_PRIORITY, family, protocol) for protocol in (tcp, udp, socket.IPPROTO_SCTP, icmp)}
        rules.add(Rule(END_PRIORITY, family))
    reachable = (each for each in map(_pack_address, nodes) if device and _family(each) in sources)
    routes = {RouteKey(NODE_TABLE, each): NextHop(device, sources[_family(each)]) for each in reachable}
    return Routing({rule for rule in rules if rule.family in sources}, routes)


def write_routing(*parts: Routing, prunes: bool = True) -> None:
    """Add the missing rules and routes, and remove Cilia's other ones if ``prunes`` is set.

    Raises:
        OSError: The kernel refused one. All others were written.
    """
    rules = {rule for part in parts for rule in part.rules}
    routes = {key: hop for part in parts for key, hop in part.routes.items()}
    with RtNetlink() as netlink:
        found = read_routing(netlink)
        requests = [_route_request(key, hop) for key, hop in routes.items() if found.routes.get(key) != hop]
        requests += [_rule_request(RTM_NEWRULE, rule) for rule in sorted(rules - found.rules, key=_is_lookup_rule)]
        if prunes:
            unwanted = sorted(found.rules - rules, key=_is_lookup_rule, reverse=True)
            requests += [_rule_request(RTM_DELRULE, rule) for rule in unwanted]
            requests += [_route_request(key, None) for key in found.routes.keys() - routes]
        for error in netlink.call_many(requests):
            if error not in (0, errno.ESRCH, errno.ENOENT):
                raise OSError(error, f"failed to write a route or rule for WireGuard: {os.strerror(error)}")
        if requests:
            _flush_ipv6_sockets(netlink, routes)


def remove_routing() -> None:
    """Remove all rules and routes of encryption."""
    write_routing()


def read_routing(netlink: RtNetlink) -> Routing:
    """Return the rules and routes of encryption that the kernel has."""
    rules, routes = set(), {}
    for payload, found in _dump(netlink, RTM_GETRULE):
        priority = _number(found, FRA_PRIORITY)
        action, kind, value = _ACTIONS.get(priority, (0, 0, 0))
        if (payload[7], _number(found, kind), _number(found, FRA_PROTOCOL)) == (action, value, RTPROT_KERNEL):
            source, destination = (_number(found, each) & 0xFFFF for each in (FRA_SPORT, FRA_DPORT))
            rules.add(
                Rule(priority, payload[0], _number(found, FRA_IP_PROTO), source, destination, found.get(FRA_SRC, b""))
            )
    for table in (TUNNEL_TABLE, NODE_TABLE):
        for payload, found in _dump(netlink, RTM_GETROUTE, _u32(RTA_TABLE, table)):
            if payload[5] == PROTOCOL:
                key = RouteKey(table, found.get(RTA_DST, b""), _number(found, RTA_PRIORITY))
                routes[key] = NextHop(_number(found, RTA_OIF), found.get(RTA_PREFSRC, b""))
    return Routing(rules, routes)


def _dump(netlink: RtNetlink, kind: int, selector: bytes = b"") -> Iterator[tuple[bytes, dict[int, bytes]]]:
    for family in FAMILIES.values():
        try:
            payloads = netlink.dump(kind, RTMSG.pack(family, *[0] * 8) + selector)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EAFNOSUPPORT, errno.EOPNOTSUPP):  # no such table or family
                raise
        else:
            yield from ((each, attributes(each[RTMSG.size :])) for each in payloads if each[0] == family)


def _flush_ipv6_sockets(netlink: RtNetlink, routes: Mapping[RouteKey, NextHop]) -> None:
    """Make connected IPv6 sockets look their routes up again.

    A socket notices changes only in the table that its route came from. Deleting any address
    invalidates the routes of all sockets.
    """
    for device in {hop.device for key, hop in routes.items() if _family(key.destination) == socket.AF_INET6}:
        with suppress(FileExistsError):
            netlink.call(*add_address(device, SCRATCH_ADDRESS))
        netlink.call(*delete_address(device, SCRATCH_ADDRESS))


def _is_lookup_rule(rule: Rule) -> bool:
    """Return True for the rules that may exist only while all their exemptions do."""
    return rule.priority == NODE_PRIORITY


def _rule_request(kind: int, rule: Rule) -> Request:
    action, argument, value = _ACTIONS[rule.priority]
    body = RTMSG.pack(rule.family, 0, 8 * len(rule.source), 0, 0, 0, 0, action, 0)
    body += _u32(FRA_PRIORITY, rule.priority) + _u32(argument, value) + attribute(FRA_PROTOCOL, bytes([RTPROT_KERNEL]))
    if rule.priority == TUNNEL_PRIORITY:
        body += attribute(FRA_IIFNAME, b"lo\0")
    if rule.source:
        body += attribute(FRA_SRC, rule.source)
    if rule.protocol:
        body += attribute(FRA_IP_PROTO, bytes([rule.protocol]))
    for side, port in ((FRA_SPORT, rule.source_port), (FRA_DPORT, rule.destination_port)):
        if port:
            body += attribute(side, struct.pack("=HH", port, port))
    return Request(kind, NLM_F_CREATE if kind == RTM_NEWRULE else 0, body)


def _route_request(key: RouteKey, hop: NextHop | None) -> Request:
    scope, kind = (RT_SCOPE_NOWHERE, 0) if hop is None else (0, RTN_UNICAST if hop.device else RTN_UNREACHABLE)
    body = RTMSG.pack(_family(key.destination), 8 * len(key.destination), 0, 0, 0, PROTOCOL, scope, kind, 0)
    body += _u32(RTA_TABLE, key.table) + _u32(RTA_PRIORITY, key.metric)
    if key.destination:
        body += attribute(RTA_DST, key.destination)
    if hop is None:
        return Request(RTM_DELROUTE, 0, body)
    if hop.device:
        body += _u32(RTA_OIF, hop.device) + attribute(RTA_PREFSRC, hop.source)
    return Request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, body)


def _pack_address(address: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)


def _family(address: bytes) -> int:
    return socket.AF_INET6 if len(address) == 16 else socket.AF_INET


def _u32(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack("=I", value))


def _number(found: Mapping[int, bytes], kind: int) -> int:
    return int.from_bytes(found.get(kind, b""), sys.byteorder)

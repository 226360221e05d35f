"""Routes inside a container that has several links, one for each of its Docker networks.

The data plane accepts an address only from its own link, and Docker adds only one default route.
Each link therefore gets a routing table in the container, which these rules select::

    1000   from the link's address         a reply leaves where its request arrived
    1001   to a peer on the link's network an unbound UDP socket replies from the right address
    32766  (the main table)
    32800  all                             Docker removes default routes when networks change

Isolation does not depend on the rules, because all links of a container have the same identity.
"""

import errno
import os
import socket
import struct
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator
from ipaddress import ip_address
from typing import Any, Final, NamedTuple

from cilia.contracts.ids import EndpointId
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.net.netns import NoNetworkNamespace, inside
from cilia.runtime.netlink import requests as rt
from cilia.runtime.netlink.rtnetlink import NLM_F_CREATE, NLM_F_REPLACE, Request, RtNetlink, attribute, attributes
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.subsystem import Subsystem
from services.agent.core.endpoint.drift import is_linked
from services.agent.core.endpoint.mtu import IFLA_LINK
from services.agent.core.endpoint.store import LAST_ID, Endpoints, Pod

FIRST_TABLE: Final = 2_000_000
"""A link's routing table is this number plus its endpoint's ID."""
FROM_LINK, TO_PEER, FALLBACK = 1000, 1001, 32_800
MIN_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.02, 5.0
_HEADER: Final = struct.Struct("=8BI")  # struct rtmsg, and struct fib_rule_hdr
_RTM_GETRULE, _FRA_DST, _FRA_SRC, _TABLE = 34, 1, 2, 15
_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}


class Rule(NamedTuple):
    """A routing rule. An empty address matches all."""

    family: int
    priority: int
    table: int
    source: bytes = b""
    destination: bytes = b""


class Routing(NamedTuple):
    """The desired routing of one network namespace."""

    pods: tuple[Pod, ...]
    rules: frozenset[Rule]


def plan_routing(pods: Iterable[Pod], managed: Container[str] = ()) -> dict[str, Routing]:
    """Return the routing of the namespaces that have several links, or are ``managed`` already."""
    containers, segments = defaultdict[str, list[Pod]](list), defaultdict[str, list[Pod]](list)
    for pod in pods:
        if pod.segment and is_linked(pod):
            containers[pod.netns].append(pod)
            segments[pod.segment].append(pod)
    return {
        netns: Routing(tuple(own), frozenset(rule for pod in own for rule in _rules_of(pod, segments[pod.segment])))
        for netns, own in containers.items()
        if len(own) > 1 or netns in managed
    }


def _rules_of(pod: Pod, members: Iterable[Pod]) -> Iterator[Rule]:
    table = FIRST_TABLE + pod.id
    for member in members:
        for address in map(ip_address, filter(None, member.addresses)):
            family = _FAMILIES[address.version]
            if member is pod:
                yield Rule(family, FROM_LINK, table, source=address.packed)
                yield Rule(family, FALLBACK, table)
            else:
                yield Rule(family, TO_PEER, table, destination=address.packed)


def write_routing(netns: str, routing: Routing) -> dict[EndpointId, str]:
    """Write a namespace's routes and rules, and return the name of each link in it. Blocks.

    Raises:
        NoNetworkNamespace, OSError: Docker has not set up the links yet, or the kernel refuses.
    """
    with inside(netns):
        netlink = RtNetlink()
    with netlink:
        devices, present = _read_devices(netlink), _read_rules(netlink)
        if any(pod.ifindex not in devices for pod in routing.pods):
            raise OSError(errno.ENODEV, os.strerror(errno.ENODEV))
        changes = [each for pod in routing.pods for each in _route_requests(pod, devices[pod.ifindex][0])]
        changes += [_rule_request(rt.RTM_NEWRULE, rule) for rule in sorted(routing.rules - present)]
        changes += [_rule_request(rt.RTM_DELRULE, rule) for rule in present - routing.rules]
        for error in netlink.call_many(changes):
            if error not in (0, errno.EACCES):  # EACCES: the container has disabled IPv6
                raise OSError(error, os.strerror(error))
    return {pod.id: devices[pod.ifindex][1] for pod in routing.pods}


def _read_devices(netlink: RtNetlink) -> dict[int, tuple[int, str]]:
    """Return each device's index and name, by the index of its peer in another namespace."""
    found = {}
    for payload in netlink.dump(rt.RTM_GETLINK, bytes(rt.IFINFOMSG.size)):
        given, index = attributes(payload[rt.IFINFOMSG.size :]), rt.IFINFOMSG.unpack_from(payload)[2]
        if rt.IFLA_LINK_NETNSID in given:
            found[_number(given, IFLA_LINK)] = index, given[rt.IFLA_IFNAME].rstrip(b"\0").decode(errors="replace")
    return found


def _read_rules(netlink: RtNetlink) -> set[Rule]:
    found = set()
    for payload in netlink.dump(_RTM_GETRULE, bytes(_HEADER.size)):
        given = attributes(payload[_HEADER.size :])
        if FIRST_TABLE < (table := _number(given, _TABLE)) <= FIRST_TABLE + LAST_ID:
            priority = _number(given, rt.FRA_PRIORITY)
            found.add(Rule(payload[0], priority, table, given.get(_FRA_SRC, b""), given.get(_FRA_DST, b"")))
    return found


def _route_requests(pod: Pod, ifindex: int) -> Iterator[Request]:
    """Yield routes to and through the gateways. IPv6 refuses ``onlink`` beside Docker's routes."""
    where = _u32(_TABLE, FIRST_TABLE + pod.id) + _u32(rt.RTA_OIF, ifindex)
    for gateway in (ip_address(each) for _, each in pod.gateways):
        direct = gateway.max_prefixlen, rt.RT_SCOPE_LINK, rt.RTA_DST
        for bits, scope, kind in (direct, (0, rt.RT_SCOPE_UNIVERSE, rt.RTA_GATEWAY)):
            head = _HEADER.pack(_FAMILIES[gateway.version], bits, 0, 0, 0, rt.RTPROT_STATIC, scope, rt.RTN_UNICAST, 0)
            yield Request(rt.RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, head + where + attribute(kind, gateway.packed))


def _rule_request(kind: int, rule: Rule) -> Request:
    body = _HEADER.pack(rule.family, 8 * len(rule.destination), 8 * len(rule.source), 0, 0, 0, 0, rt.FR_ACT_TO_TBL, 0)
    body += _u32(rt.FRA_PRIORITY, rule.priority) + _u32(_TABLE, rule.table)
    body += b"".join(attribute(*each) for each in ((_FRA_SRC, rule.source), (_FRA_DST, rule.destination)) if each[1])
    return Request(kind, NLM_F_CREATE if kind == rt.RTM_NEWRULE else 0, body)


def _number(given: dict[int, bytes], kind: int) -> int:
    return int.from_bytes(given.get(kind, b""), sys.byteorder)


def _u32(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack("=I", value))


class MultihomingSubsystem(Subsystem):
    """Writes the routing whenever an endpoint of a Docker network changes.

    Args:
        record_interface: Stores the name that Docker gave to an endpoint's device.
        in_thread: Runs a function in the worker thread for links.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        record_interface: Callable[[EndpointId, str], Awaitable[None]],
        in_thread: Callable[..., Awaitable[Any]],
    ) -> None:
        self._endpoints = endpoints
        self._record_interface = record_interface
        self._in_thread = in_thread
        self._written: dict[str, Routing | None] = {}
        self._problems: list[str] = []
        self._changed = Wakeup()
        endpoints.changing.subscribe(lambda _, pod: self._changed.set() if pod.segment else None)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that writes the routing."""
        return {"container routing": self._run}

    def warnings(self) -> Iterable[str]:
        """Return the running containers whose routing cannot be written."""
        return self._problems

    async def _run(self) -> None:
        changed_at = time.monotonic()
        while True:
            await self._write_changes()
            # Nothing announces that Docker has moved a link, and the container starts right after.
            delay = min(MIN_RETRY_SECONDS + (time.monotonic() - changed_at) / 20, MAX_RETRY_SECONDS)
            if await self._changed.wait(None if all(self._written.values()) else delay):
                changed_at = time.monotonic()

    async def _write_changes(self) -> None:
        wanted, problems = plan_routing(self._endpoints, self._written), []
        self._written = {netns: each if each == self._written.get(netns) else None for netns, each in wanted.items()}
        for netns, routing in wanted.items():
            if self._written[netns]:
                continue
            try:
                names = await self._in_thread(write_routing, netns, routing)
            except (NoNetworkNamespace, OSError) as error:
                if all(pod.netns_cookie for pod in routing.pods):
                    problems.append(f"failed to route the networks of {routing.pods[0].full_name}, will retry: {error}")
                continue
            self._written[netns] = routing
            for pod in routing.pods:
                if names[pod.id] != pod.interface:
                    await self._record_interface(pod.id, names[pod.id])
        self._problems = problems

"""Restores the host's end of a pod's link: its state, routes, neighbour entries and rate limit.

The kernel reports the deletion of each, and a link that goes down loses its neighbour entries. So
the links are read only after such a notification, and when the agent starts.
"""

import errno
import os
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from socket import AF_INET, AF_INET6
from typing import Any, Final

from cilia.runtime.netlink import requests
from cilia.runtime.netlink.rtnetlink import HEADER, Request, RtNetlink, attributes
from cilia.runtime.netlink.tc import RTM_DELQDISC, RTM_GETQDISC, TCMSG
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.base.datapath.loader.sysctls import enable_ipv6
from services.agent.base.datapath.netlink.notifications import TYPE, Subject
from services.agent.base.datapath.netlink.queries import RTM_DELNEIGH, read_links, read_permanent_neighbours
from services.agent.base.datapath.netlink.rates import TC_H_ROOT, limit_rate
from services.agent.core.endpoint.drift import is_linked
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.routes.table import ROUTE_REMOVALS, RTM_DELROUTE, RTM_GETROUTE, RTMSG

SUBJECTS: Final = Subject.ROUTES | Subject.NEIGHBOURS | Subject.TC
DELETIONS: Final = (*ROUTE_REMOVALS, RTM_DELNEIGH, RTM_DELQDISC)


class HostEndDrift:
    """Checks the pods' links if ``is_due`` is set.

    Args:
        in_thread: Runs a function in the thread that creates links, so none is half configured.
    """

    def __init__(self, endpoints: Endpoints, in_thread: Callable[..., Awaitable[Any]]) -> None:
        self._endpoints, self._in_thread = endpoints, in_thread
        self.is_due = True
        self.health_routes: Callable[[], Iterable[tuple[int, str]]] = tuple
        """Returns the ifindex and each address of the health endpoint, which repairs itself."""

    def ignores(self, notification: bytes) -> bool:
        """Return True unless a notice concerns the link of a pod or of the health endpoint."""
        payload, (kind,) = notification[HEADER.size :], TYPE.unpack_from(notification)
        if kind == requests.RTM_NEWROUTE:
            return not self._replaces_route(payload)
        if kind == RTM_DELROUTE and payload[5] != requests.RTPROT_STATIC:
            return True
        index = _parse_route(payload)[0] if kind == RTM_DELROUTE else int.from_bytes(payload[4:8], sys.byteorder)
        return index not in self._endpoints.devices() and index not in dict(self.health_routes())

    def _replaces_route(self, payload: bytes) -> bool:
        index, packed = _parse_route(payload)
        if payload[4] != requests.RT_TABLE_MAIN or not packed or payload[1] != 8 * len(packed):
            return False
        routes = [(pod.ifindex, address) for pod in self._endpoints if is_linked(pod) for address in pod.addresses]
        destination = str(ip_address(packed))
        return any(address == destination and own != index for own, address in (*routes, *self.health_routes()))

    async def check_drift(self) -> list[Drift]:
        """Repair the links, and return what they lacked."""
        is_due, self.is_due = self.is_due, False
        if not (is_due and (pods := {pod.ifindex: pod for pod in self._endpoints if is_linked(pod)})):
            return []
        try:
            return [Drift("links", tuple(await self._in_thread(repair_host_ends, pods)))]
        except OSError:
            self.is_due = True
            raise


def repair_host_ends(pods: Mapping[int, Pod]) -> list[str]:
    """Restore and describe what the links lack. Deleted links are skipped. It blocks on RTNL.

    Raises:
        OSError: The kernel refused a repair. The others were made.
    """
    with RtNetlink() as netlink:
        if not (faults := list(_find_faults(netlink, pods))):
            return []
        for name in {pod.host_interface for pod, _, _ in faults if pod.ipv6}:
            with suppress(OSError):  # the route then fails
                enable_ipv6(name)
        errors = netlink.call_many([repair for _, _, repair in faults])
        links, repaired = read_links(netlink), []
    for (pod, fault, _), error in zip(faults, errors, strict=True):
        text = f"{pod.host_interface} of {pod.full_name} {fault}"
        if not error:
            repaired.append(text)
        elif pod.ifindex in links and error != errno.EEXIST:
            raise OSError(error, f"{text}: {os.strerror(error)}")
    return repaired


def _find_faults(netlink: RtNetlink, pods: Mapping[int, Pod]) -> Iterator[tuple[Pod, str, Request]]:
    routes, neighbours = set(_read_routes(netlink)), read_permanent_neighbours(netlink)
    qdiscs = map(TCMSG.unpack_from, netlink.dump(RTM_GETQDISC, bytes(TCMSG.size)))
    shaped = {index for _, index, handle, parent, _ in qdiscs if handle and parent == TC_H_ROOT}
    for index, link in read_links(netlink).items():
        if (pod := pods.get(index)) is None or link.name != pod.host_interface:
            continue
        if pod.ingress_rate and index not in shaped:
            yield pod, "had no rate limit", limit_rate(index, pod.ingress_rate)
        if not link.is_up:
            yield pod, "was down", requests.set_up(index)
        for address, _ in pod.gateways:
            if (key := (index, ip_address(address).packed)) not in routes:
                yield pod, f"had no route to {address}", requests.set_host_route(index, address)
            if key not in neighbours:
                yield pod, f"had no neighbour entry for {address}", requests.set_neighbour(index, address, pod.mac)


def _read_routes(netlink: RtNetlink) -> Iterator[tuple[int, bytes]]:
    for family in (AF_INET, AF_INET6):
        request = RTMSG.pack(family, 0, 0, 0, requests.RT_TABLE_MAIN, requests.RTPROT_STATIC, 0, 0, 0)
        yield from map(_parse_route, netlink.dump(RTM_GETROUTE, request))


def _parse_route(payload: bytes) -> tuple[int, bytes]:
    given = attributes(payload[RTMSG.size :])
    return int.from_bytes(given.get(requests.RTA_OIF, b""), sys.byteorder), given.get(requests.RTA_DST, b"")

"""Checks what masquerading and NodePorts depend on: a default route, its gateway and NAT ports."""

import asyncio
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from cilia.abi.enums import DropReason
from cilia.runtime.netlink.rtnetlink import RtNetlink, attribute, attributes
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.netlink.queries import device_name, is_unresolved
from services.agent.core.routes.table import FAMILIES, RTA_DST, RTA_GATEWAY, RTA_OIF, RTM_GETROUTE, RTMSG

CHECK_SECONDS: Final = 10.0
UNROUTED: Final = {4: ip_address("192.0.0.8").packed, 6: ip_address("3fff::8").packed}
"""Reserved addresses, which only a default route should cover. No packet is sent to them."""
_LOST_ROUTE: Final = "the node has lost its IPv{} default route; restore it, or restart the agent if that is intended"
_SHORTAGES: Final = {
    DropReason.NAT_NO_PORT: "all NAT ports to a destination are in use",
    DropReason.NAT_NO_ROOM: "the map cilia_nat is full",
    DropReason.NAT_QUOTA: "a pod has reached its quota of NAT mappings",
    DropReason.NO_EGRESS_IP: (
        "this egress gateway has no route to their destination through an uplink, or an IPsec policy covers them"
    ),
}


class NatHealth:
    """Keeps in ``problems`` what two consecutive checks have found."""

    def __init__(self) -> None:
        self.problems: list[str] = []
        self._found: set[str] = set()
        self._routed: set[int] = set()
        self._drops: Mapping[DropReason, int] = {}

    async def run(self, kernel: Kernel, versions: Sequence[int]) -> None:
        """Check until cancelled. ``versions`` are the IP versions that the node masquerades."""
        while True:
            routes = await kernel.links.run(check_default_routes, versions)
            self.update(routes, {reason: kernel.packets.count(reason) for reason in _SHORTAGES})
            await asyncio.sleep(CHECK_SECONDS)

    def update(self, routes: Mapping[int, str], drops: Mapping[DropReason, int]) -> None:
        """Evaluate one check. A node that has never had a default route needs none."""
        self._routed.update(routes)
        causes = (routes.get(each, _LOST_ROUTE.format(each)) for each in self._routed)
        found = {f"pods cannot reach external networks, because {each}" for each in causes if each}
        found.update(
            f"new connections are dropped, because {_SHORTAGES[reason]}; see 'cilia observe --verdict DROPPED'"
            for reason, before in self._drops.items()
            if drops[reason] > before
        )
        self.problems, self._found, self._drops = sorted(found & self._found), found, drops


def read_default_route(netlink: RtNetlink, version: int) -> Mapping[int, bytes]:
    """Return the attributes of an IP version's default route. Raises OSError if there is none."""
    request = RTMSG.pack(FAMILIES[version], 8 * len(UNROUTED[version]), *[0] * 7)
    return attributes(netlink.get(RTM_GETROUTE, request + attribute(RTA_DST, UNROUTED[version]))[RTMSG.size :])


def check_default_routes(versions: Iterable[int]) -> dict[int, str]:
    """Return each IP version that has a default route, with its problem or an empty string."""
    found = {}
    for version in versions:
        with suppress(OSError), RtNetlink() as netlink:
            route = read_default_route(netlink, version)
            found[version], device = "", int.from_bytes(route.get(RTA_OIF, b""), sys.byteorder)
            if (gateway := route.get(RTA_GATEWAY)) and is_unresolved(netlink, device, gateway, CHECK_SECONDS):
                found[version] = f"the default gateway {ip_address(gateway)} does not answer on {device_name(device)}"
    return found

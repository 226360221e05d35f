"""Detects that a gateway has lost its routes to a policy's destinations, so that pods fail over.

A gateway that never had such a route stays in use, because a wide CIDR may stand for a few servers
that have their own routes.
"""

import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address, ip_network
from itertools import islice
from typing import Final

from cilia.abi.structs import EgressExit
from services.agent.base.address import ip_text, unpack_ip
from services.agent.core.nat.health import UNROUTED
from services.agent.features.egress.gateway.desired import GroupPlan

MAX_SAMPLES: Final = 8


class RouteCheck:
    """Remembers the pairs of egress address and destination that have had a route."""

    def __init__(self) -> None:
        self._was_routed: set[tuple[str, str]] = set()

    def apply(self, plans: Mapping[int, GroupPlan], destinations: Mapping[int, Sequence[str]]) -> dict[int, GroupPlan]:
        """Return the plans, in which a family that has lost all its routes is not ready."""
        checked, current = dict(plans), set[tuple[str, str]]()
        for number, plan in plans.items():
            exits, problems = list[EgressExit](), [plan.problem]
            for each in (plan.entry.ipv4, plan.entry.ipv6):
                address = ip_text(unpack_ip(each.address))
                pairs = {(address, sample) for sample in islice(_samples(address, destinations[number]), MAX_SAMPLES)}
                routed = {pair for pair in pairs if each.is_ready and _has_route(*pair)}
                current |= routed | (pairs & self._was_routed)
                is_lost = each.is_ready and not routed and not pairs.isdisjoint(self._was_routed)
                exits.append(each._replace(is_ready=0) if is_lost else each)
                problems.append(f"the routes from {address} to the destinations are gone" if is_lost else "")
            entry = plan.entry._replace(ipv4=exits[0], ipv6=exits[1])
            checked[number] = replace(plan, entry=entry, problem="; ".join(filter(None, problems)))
        self._was_routed = current
        return checked


def _samples(address: str, cidrs: Sequence[str]) -> Iterator[str]:
    """Yield one host of each CIDR that has the family of ``address``."""
    for cidr in cidrs:
        if (":" in cidr) == (":" in address):
            network = ip_network(cidr)
            yield str(
                network[network.num_addresses // 3] if network.prefixlen else ip_address(UNROUTED[network.version])
            )


def _has_route(source: str, destination: str) -> bool:
    family = socket.AF_INET6 if ":" in source else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as lookup:
        lookup.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)  # the address may be floating
        lookup.bind((source, 0))
        return not lookup.connect_ex((destination, 9))  # sends nothing
    return False

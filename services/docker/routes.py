"""Adds routes from the Docker host to containers, when Cilia's nodes are themselves containers."""

import errno
import os
import socket
from collections.abc import Mapping
from typing import Final

from pyroute2 import IPRoute, NetlinkError

PROTOCOL: Final = 203
"""Marks the driver's routes: ``ip route show proto 203``."""


def sync_routes(wanted: Mapping[str, str], *, prune: bool) -> dict[str, str]:
    """Route each container's address through its node's address. Blocks.

    Args:
        prune: Also delete the driver's other routes.

    Returns:
        The reason for each address that could not be routed.
    """
    failures = {}
    with IPRoute() as netlink:
        own = {each.get("address") for each in netlink.get_addr(family=socket.AF_INET)}
        routes = netlink.route("dump", family=socket.AF_INET, proto=PROTOCOL)
        present = {each.get("dst"): each.get("gateway") for each in routes}
        changes = [("del", *route) for route in present.items() if prune and route[0] not in wanted]
        # If this host is the node, its agent has added the route.
        changes += [("replace", *route) for route in wanted.items() - present.items() if route[1] not in own]
        for action, address, gateway in changes:
            try:
                netlink.route(action, dst=f"{address}/32", gateway=gateway, proto=PROTOCOL)
            except NetlinkError as error:
                if error.code != errno.ESRCH:
                    failures[address] = f"cannot route {address} through {gateway}: {os.strerror(error.code)}"
    return failures

"""Adds a host outside a local cluster, behind a router that has no routes to pods.

::

    nodes eth0 --- br0  hub  to-world --- eth0  world
    172.31.0.0/16       (router)          198.51.100.0/24
    fd00:31::/64                          2001:db8:100::/64

The control plane's namespace (the hub) is the router. A packet that leaves a node with a pod's
source address gets no reply, so pods need masquerading to reach this host.
"""

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import create_namespace, ip
from cilia.cli.localcluster.state import UnderlayNode

ADDRESS: Final = IPv4Address("198.51.100.10")
ROUTER: Final = IPv4Address("198.51.100.1")
PREFIX: Final = 24
IPV6: Final = IPv6Address("2001:db8:100::10")
ROUTER_IPV6: Final = IPv6Address("2001:db8:100::1")
PREFIX_IPV6: Final = 64
BRIDGE_PORT: Final = "to-world"


def create_external_host(layout: Layout, nodes: Sequence[UnderlayNode]) -> None:
    """Create the external host, and add the nodes' default routes through the hub namespace.

    Raises:
        NetworkFailed: The namespace already exists, or the process does not run as root.
    """
    world, hub = layout.external_host, layout.hub
    create_namespace(world)
    ip(
        f"-n {hub}",
        [
            f"link add {BRIDGE_PORT} type veth peer name eth0 netns {world}",
            f"addr add {ROUTER}/{PREFIX} dev {BRIDGE_PORT}",
            f"addr add {ROUTER_IPV6}/{PREFIX_IPV6} dev {BRIDGE_PORT} nodad",
            f"link set {BRIDGE_PORT} up",
        ],
    )
    ip(
        f"-n {world}",
        [
            f"addr add {ADDRESS}/{PREFIX} dev eth0",
            f"addr add {IPV6}/{PREFIX_IPV6} dev eth0 nodad",
            "link set eth0 up",
            f"route add default via {ROUTER}",
            f"route add default via {ROUTER_IPV6}",
        ],
    )
    for node in nodes:
        add_default_routes(layout, node)


def add_default_routes(layout: Layout, node: UnderlayNode) -> None:
    """Add a node's default routes through the hub namespace."""
    ip(f"-n {layout.namespace(node.name)}", [f"route add default via {hub}" for hub in layout.hub_addresses])


def external_host_of(layout: Layout) -> Machine:
    """Return the host outside the cluster."""
    return Machine(name="world", ipv4=str(ADDRESS), ipv6=str(IPV6), network=layout.external_host)


def host_of(layout: Layout, node: UnderlayNode) -> Machine:
    """Return a node's host network namespace, for use as a client or a server."""
    return Machine(name=node.name, ipv4=node.ipv4, ipv6=node.ipv6, network=layout.namespace(node.name))

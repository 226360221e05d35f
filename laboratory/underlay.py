"""Underlay of a local cluster: the nodes' namespaces, joined by a bridge in the hub's."""

from collections.abc import Sequence

from cilia.netns import inside
from laboratory.layout import HUB_ADDRESS, HUB_IPV6, UNDERLAY_IPV6_PREFIX, UNDERLAY_PREFIX, Layout, netns_path
from laboratory.namespaces import create_namespace, ip
from laboratory.offloads import serve_xdp_peer
from laboratory.state import UnderlayNode


def create_underlay(layout: Layout, nodes: Sequence[UnderlayNode], *, has_xdp: bool = False) -> None:
    """Make the hub with its bridge, and each node with a device ``eth0`` on it.

    Raises:
        NetworkFailed: A namespace exists already, or root is missing.
    """
    hub = layout.hub
    create_namespace(hub)
    ip(
        f"-n {hub}",
        [
            "link add br0 type bridge",
            f"addr add {HUB_ADDRESS}/{UNDERLAY_PREFIX} dev br0",
            f"addr add {HUB_IPV6}/{UNDERLAY_IPV6_PREFIX} dev br0 nodad",
            "link set br0 up",
        ],
    )
    for node in nodes:
        plug_node(layout, node)
    if has_xdp:
        prepare_for_xdp(layout, nodes)


def plug_node(layout: Layout, node: UnderlayNode) -> None:
    """Make a node's namespace, with a device ``eth0`` on the hub's bridge."""
    namespace, port = layout.namespace(node.name), f"to-{node.name}"
    create_namespace(namespace)
    ip(
        f"-n {layout.hub}",
        [f"link add {port} type veth peer name eth0 netns {namespace}", f"link set {port} master br0 up"],
    )
    ip(
        f"-n {namespace}",
        [
            f"addr add {node.ipv4}/{UNDERLAY_PREFIX} dev eth0",
            f"addr add {node.ipv6}/{UNDERLAY_IPV6_PREFIX} dev eth0 nodad",
            "link set eth0 up",
        ],
    )


def prepare_for_xdp(layout: Layout, nodes: Sequence[UnderlayNode]) -> None:
    """Have the hub's ports be to the nodes' XDP programs what a wire is."""
    with inside(netns_path(layout.hub)):
        for node in nodes:
            serve_xdp_peer(f"to-{node.name}")

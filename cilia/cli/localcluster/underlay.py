"""Creates the network between a local cluster's nodes: a bridge in the control plane's namespace.

If clusters share an underlay, each pair of bridges is joined by a veth pair, called a trunk. No
bridge forwards from one trunk to another. There is therefore no loop, and removing a cluster does
not disconnect the others.
"""

import socket
import struct
from array import array
from collections.abc import Sequence
from contextlib import suppress
from enum import IntEnum
from fcntl import ioctl
from typing import Final

from cilia.cli.localcluster.layout import UNDERLAY_IPV6_PREFIX, UNDERLAY_PREFIX, Layout, netns_path
from cilia.cli.localcluster.namespaces import NetworkFailed, create_namespace, ip
from cilia.cli.localcluster.state import UnderlayNode
from cilia.runtime.net.netns import inside

SIOCETHTOOL: Final = 0x8946


def create_underlay(layout: Layout, nodes: Sequence[UnderlayNode], *, has_xdp: bool = False) -> None:
    """Create the hub namespace with its bridge, and a namespace for each node on that bridge.

    Raises:
        NetworkFailed: A namespace already exists, or the process does not run as root.
    """
    hub, (ipv4, ipv6) = layout.hub, layout.hub_addresses
    create_namespace(hub, is_router=True)
    ip(
        f"-n {hub}",
        [
            # Without a fixed MAC address, a bridge changes its address when its ports change.
            f"link add br0 address 02:00:{ipv4.packed.hex(':')} type bridge",
            f"addr add {ipv4}/{UNDERLAY_PREFIX} dev br0",
            f"addr add {ipv6}/{UNDERLAY_IPV6_PREFIX} dev br0 nodad",
            "link set br0 up",
        ],
    )
    for node in nodes:
        plug_node(layout, node)
    if has_xdp:
        prepare_for_xdp(layout, nodes)


def plug_node(layout: Layout, node: UnderlayNode) -> None:
    """Make a node's namespace, with a device ``eth0`` on the hub's bridge."""
    create_namespace(layout.namespace(node.name))
    plug_device(layout, node)


def plug_device(layout: Layout, node: UnderlayNode) -> None:
    """Give a node's namespace a device ``eth0`` on the hub's bridge, with the node's addresses."""
    namespace, port = layout.namespace(node.name), f"to-{node.name}"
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


def trunk_to(other: Layout) -> str:
    """Return the name of the port of a hub's bridge that leads to another cluster."""
    return f"to-seat{other.seat}"


def plug_trunk(one: Layout, other: Layout) -> None:
    """Join the bridges of two clusters."""
    with suppress(NetworkFailed):  # the trunk of a deleted cluster may still exist
        ip(f"-n {other.hub}", [f"link del {trunk_to(one)}"])
    ip(f"-n {one.hub}", [f"link add {trunk_to(other)} type veth peer name {trunk_to(one)} netns {other.hub}"])
    for hub, port in ((one.hub, trunk_to(other)), (other.hub, trunk_to(one))):
        isolate = f"link set {port} type bridge_slave isolated on"
        ip(f"-n {hub}", [f"link set {port} master br0", isolate, f"link set {port} up"])


def prepare_for_xdp(layout: Layout, nodes: Sequence[UnderlayNode]) -> None:
    """Configure the bridge's ports so that the nodes' XDP programs work as on a physical link."""
    with inside(netns_path(layout.hub)):
        for node in nodes:
            configure_xdp_peer(f"to-{node.name}")


# Turns offloads of network devices on or off in the current namespace, like ``ethtool -K``.


class Offload(IntEnum):
    """Offloads, by the commands of linux/ethtool.h that set them."""

    TX_CHECKSUM = 0x17
    GRO = 0x2C


def set_offload(device: str, offload: Offload, *, is_on: bool) -> None:
    """Turn an offload of a device on or off."""
    value = array("I", (offload, is_on))
    with socket.socket() as control:
        ioctl(control, SIOCETHTOOL, struct.pack("16sP16x", device.encode(), value.buffer_info()[0]))


def configure_xdp_peer(device: str) -> None:
    """Configure a veth whose peer runs XDP.

    GRO lets the veth receive the frames that XDP transmits. Checksum offload is turned off, so that
    XDP sees complete checksums.
    """
    set_offload(device, Offload.GRO, is_on=True)
    set_offload(device, Offload.TX_CHECKSUM, is_on=False)

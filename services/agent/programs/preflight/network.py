"""Checks of the host's devices, MTU, networks, ports, routes and connection to NATS."""

import asyncio
import socket
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec.structs import replace

from cilia.abi.enums import DeviceRole
from cilia.bus import Bus, connect_bus
from cilia.contracts.encryption import DEVICES
from cilia.contracts.host_checks import HostFinding
from cilia.contracts.tables import NODES, Node
from cilia.runtime.errors import Unavailable
from cilia.runtime.netlink.rtnetlink import RtNetlink
from cilia.table.subscriber import ALL, TableSubscriber
from services.agent.base.config import Config, NativeFallback, RoutingMode
from services.agent.base.datapath.loader.devices import HOST, VXLAN, pod_mtu, subnets_of
from services.agent.base.datapath.loader.uplinks import POD_DEVICE, carries_traffic, select_uplinks, underlay_of
from services.agent.base.datapath.netlink.addresses import read_addresses
from services.agent.base.datapath.netlink.queries import Link, ifindex, read_links
from services.agent.core.routes.desired import Network, Route
from services.agent.core.routes.table import read_third_party_routes

_OTHER_NETWORKS: Final = {"flannel": "Flannel", "vxlan.calico": "Calico", "cilium_host": "Cilium", "weave": "Weave Net"}
"""Start of a device's name -> the container network that creates it."""
WAIT_SECONDS: Final = 5.0
OLDEST_NATS: Final = (2, 10, 4)
"""First version with ``handshake_first``, which Cilia's TLS needs."""


def default_address() -> str:
    """Return the source address of the default IPv4 route, or an empty text. Nothing is sent."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        return "" if probe.connect_ex(("203.0.113.1", 9)) else str(probe.getsockname()[0])


def check_devices(config: Config) -> Iterator[HostFinding]:
    """Check the node's addresses, the uplinks and the MTU."""
    with RtNetlink() as netlink:
        addresses, links = list(read_addresses(netlink)), read_links(netlink)
    own = [*filter(None, (config.ipv4, config.ipv6))]
    selection = select_uplinks(links, addresses, own=own, names=config.uplinks)
    problems = [*selection.problems]
    problems += [f"no device has the node's address {each}" for each in own[1:] if not underlay_of(addresses, each)]
    for problem in problems:
        yield HostFinding.problem("devices", problem, "correct the setting ipv4, ipv6 or uplinks")
    uplinks = [links[index] for index, device in selection.devices.items() if device.role == DeviceRole.UPLINK]
    if uplinks:
        names = ", ".join(link.name for link in uplinks)
        yield HostFinding.ok("devices", f"the node's address is {config.ipv4}; NodePorts are open on {names}")
    for start, product in _OTHER_NETWORKS.items():
        if name := next((link.name for link in links.values() if link.name.startswith(start)), ""):
            advice = f"unless you are migrating from {product}, uninstall it and delete the device"
            yield HostFinding.warning("devices", f"device {name} belongs to {product}", advice)
    if underlay := links.get(underlay_of(addresses, config.ipv4)):
        yield _check_mtu(config, underlay, uplinks)


def _check_mtu(config: Config, underlay: Link, uplinks: Sequence[Link]) -> HostFinding:
    if carries_traffic(underlay) and config.mtu > underlay.mtu_bytes:
        found = f"the setting mtu is {config.mtu}, but {underlay.name} has {underlay.mtu_bytes}"
        return HostFinding.problem("mtu", found, "lower the agent's setting mtu, or raise the device's MTU")
    return HostFinding.ok("mtu", f"pods get an MTU of {pod_mtu(config, underlay, uplinks)} bytes")


def check_networks(networks: Sequence[Network], *, is_routed: bool = False) -> Iterator[HostFinding]:
    """Check that the host does not already use the cluster's networks.

    A route to a larger network, such as 10.0.0.0/8 through a VPN, is normal and is not reported.

    Args:
        is_routed: The host's routes are meant to lead to pods, so only its addresses are checked.
    """
    if not networks:
        yield HostFinding.skipped("networks", "the pod networks are not known", "name them with --network")
        return
    with RtNetlink() as netlink:
        links = read_links(netlink)
        used = {
            ip_network((ip_address(each.address), each.prefix_bits), strict=False): _device_name(links, each.ifindex)
            for each in read_addresses(netlink)
        }
        routes = {} if is_routed else dict(read_third_party_routes(netlink))
    overlaps = [*_overlaps(networks, used, routes, links)]
    for overlap in overlaps:
        yield HostFinding.problem(
            "networks", overlap, "use another cluster network, or remove the overlapping address or route from the host"
        )
    if not overlaps:
        yield HostFinding.ok("networks", "no address or route of the host overlaps the cluster's networks")


def _overlaps(
    networks: Sequence[Network], used: Mapping[Network, str], routes: Mapping[Network, Route], links: Mapping[int, Link]
) -> Iterator[str]:
    theirs = [(each, f"the network {each} of {device}", True) for each, device in used.items() if not _is_cilia(device)]
    for each, route in routes.items():
        if each not in used and not _is_cilia(_device_name(links, route.device)):
            theirs.append((each, f"the route to {each}", False))
    for other, text, is_connected in theirs:
        candidates = (each for each in networks if is_connected or each.prefixlen <= other.prefixlen)
        if ours := next((each for each in candidates if each.version == other.version and each.overlaps(other)), None):
            yield f"{text} overlaps the cluster's {ours}"


def _device_name(links: Mapping[int, Link], index: int) -> str:
    return links[index].name if index in links else ""


def _is_cilia(device: str) -> bool:
    """Return true for Cilia's devices, and for kube-proxy's device with the ClusterIPs."""
    return device in (HOST, VXLAN, *DEVICES, "kube-ipvs0") or bool(POD_DEVICE.fullmatch(device))


def check_ports(config: Config) -> Iterator[HostFinding]:
    """Check that the overlay's UDP port is free, unless Cilia has it already."""
    if not config.has_tunnel:
        return
    port = config.vxlan_port
    if ifindex(VXLAN):
        yield HostFinding.ok("ports", f"{VXLAN} exists")
        return
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        try:
            probe.bind(("", port))
            finding = HostFinding.ok("ports", f"UDP port {port} is free for the overlay")
        except OSError as error:
            advice = "remove the other VXLAN device (ip -d link show type vxlan), or set vxlan_port on all nodes"
            finding = HostFinding.problem("ports", f"UDP port {port} is not available: {error.strerror}", advice)
    yield finding


# Check of how native routing will reach the other nodes.


def check_routing(config: Config) -> Iterator[HostFinding]:
    """Report which nodes get direct routes, and what happens with the others."""
    if config.routing is not RoutingMode.NATIVE:
        return
    with RtNetlink() as netlink:
        subnets = subnets_of([config.ipv4], list(read_addresses(netlink)), read_links(netlink))
    for subnet in subnets.values():
        yield describe_routing(config.native_fallback, subnet)


def describe_routing(fallback: NativeFallback, subnet: Network) -> HostFinding:
    """Return the finding for a node whose address is in this subnet."""
    if fallback is not NativeFallback.NONE:
        path = "the tunnel" if fallback is NativeFallback.TUNNEL else "the host's routes"
        return HostFinding.ok("routing", f"pods of nodes outside {subnet} are reached through {path}")
    if subnet.num_addresses == 1:
        advice = "if other nodes are behind routers, set native_fallback to routes or tunnel"
        return HostFinding.warning("routing", f"the node's subnet {subnet} contains no other node", advice)
    return HostFinding.ok(
        "routing", f"all nodes must be directly connected to {subnet}, because the setting native_fallback is none"
    )


async def check_bus(config: Config) -> tuple[HostFinding, list[Node]]:
    """Connect to NATS; return the finding, and the cluster's nodes."""
    if "nats.urls" not in config.sources.by_setting and config.nats.servers_file is None:
        return HostFinding.skipped("nats", "no NATS server is configured", "pass --nats or --config"), []
    nats = replace(config.nats, connect_seconds=WAIT_SECONDS)
    try:
        async with connect_bus(nats, cluster=config.cluster, name=f"agent.{config.node}") as bus:
            version, nodes = bus.server_version, await _read_nodes(bus)
    except Unavailable as error:
        return HostFinding.problem("nats", str(error), "check nats.urls, the credentials and the firewalls"), []
    name = f"nats-server {'.'.join(map(str, version))}"
    if version < OLDEST_NATS:
        return HostFinding.warning("nats", f"{name} is too old for Cilia's TLS", "use 2.10.4 or later"), nodes
    return HostFinding.ok("nats", f"{name} accepts the connection"), nodes


async def _read_nodes(bus: Bus) -> list[Node]:
    """Return all nodes, or an empty list if ipam does not respond."""
    nodes = TableSubscriber(bus, NODES, ALL, clock=asyncio.get_running_loop().time)
    running = asyncio.create_task(nodes.run(), name="read nodes")
    try:
        await asyncio.wait_for(nodes.wait_complete(), WAIT_SECONDS)
    except TimeoutError:
        return []
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    return [row for shard in nodes.shards for row in nodes.rows(shard).values()]

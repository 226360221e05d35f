"""Check of how native routing will reach the other nodes."""

from collections.abc import Iterator

from cilia.contracts.host_checks import HostFinding
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.config import Config, NativeFallback, RoutingMode
from services.agent.base.datapath.loader.devices import subnets_of
from services.agent.base.datapath.netlink.addresses import read_addresses
from services.agent.base.datapath.netlink.queries import read_links
from services.agent.core.routes.desired import Network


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

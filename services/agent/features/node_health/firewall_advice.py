"""Describes how pod traffic reaches another node, and the firewall rules that it needs. No I/O."""

from ipaddress import ip_address
from typing import Final

from cilia.contracts.mesh import cluster_of
from cilia.contracts.tables import Node
from services.agent.base.config import Config, NativeFallback, RoutingMode
from services.agent.base.datapath.loader.devices import NodeDevices

NODE_TRAFFIC_ADVICE: Final = (
    'accept the traffic between nodes on cilia_wg0 and cilia_wg1 (nftables: iifname "cilia_wg*" accept)'
)
PROBE_ADVICE: Final = "the probes also need ICMP echo from the pod network"


def uses_tunnel(config: Config, devices: NodeDevices, peer: Node) -> bool:
    """Return True if unencrypted pod traffic to a node uses VXLAN."""
    if config.routing is RoutingMode.OVERLAY:
        return True
    has_fallback = config.native_fallback is NativeFallback.TUNNEL and not cluster_of(peer.name)
    return has_fallback and ip_address(peer.ipv4) not in devices.subnets.get(4, ())


def advise_encrypted(vxlan_port: int) -> str:
    """Return the rule for decrypted VXLAN packets, which pass the input chain a second time."""
    rule = f'iifname "cilia_wg*" udp dport {vxlan_port} accept'
    return f"accept UDP port {vxlan_port} on cilia_wg0 and cilia_wg1 (nftables: {rule})"


def advise_unencrypted(vxlan_port: int) -> str:
    """Return the rule for the tunnel, or for native routing if the port is 0."""
    if vxlan_port:
        return f"accept UDP port {vxlan_port} between the nodes (nftables: udp dport {vxlan_port} accept)"
    return "accept and route the pods' addresses in the network between the nodes"

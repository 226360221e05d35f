"""Builds CiliumEgressGatewayPolicies for tests. No I/O."""

from collections.abc import Sequence
from typing import Any, Final

from laboratory.balancing.manifests import NAMESPACE, Manifest
from laboratory.bgp.manifests import cilium_object

KIND: Final = "CiliumEgressGatewayPolicy"
ENABLED: Final = {"egress-gateway": "true"}
"""The setting of the agents and of the loadbalancer."""
GATEWAYS: Final = ("node2", "node3")
EGRESS_IPS: Final = ("172.31.100.7", "fd00:31::100:7")
OTHER_IPS: Final = ("172.31.100.8", "fd00:31::100:8")
"""Unused addresses in the subnets of a local cluster's nodes."""


def on_nodes(*nodes: str, **fields: str) -> Manifest:
    """Return a gateway entry, or an item of ``selectors``, that selects nodes by name."""
    names = {"key": "kubernetes.io/hostname", "operator": "In", "values": [*nodes]}
    return {"nodeSelector": {"matchExpressions": [names]}, **fields}


def egress_policy(
    *nodes: str,
    addresses: Sequence[str] = (),
    announce: str = "",
    name: str = "partner",
    namespace: str = NAMESPACE,
    **spec: Any,
) -> Manifest:
    """Return a policy that sends all of a namespace's traffic to the world through some nodes.

    Args:
        addresses: The IPv4 and the IPv6 egress address. Without them, each node uses its own.
        announce: ``l2`` or ``bgp``, if the addresses are on no device.
    """
    gateway, annotations = on_nodes(*nodes or GATEWAYS), {"cilia.io/egress-announce": announce} if announce else {}
    if addresses:
        gateway["egressIP"], annotations["cilia.io/egress-ipv6"] = addresses
    usual = {
        "selectors": [{"podSelector": {"matchLabels": {"io.kubernetes.pod.namespace": namespace}}}],
        "destinationCIDRs": ["0.0.0.0/0", "::/0"],
        "egressGateway": gateway,
    }
    return cilium_object("EgressGatewayPolicy", name, usual | spec, annotations=annotations)


def floating_policy(*nodes: str, addresses: Sequence[str] = EGRESS_IPS, **fields: Any) -> Manifest:
    """Return an :func:`egress_policy` whose addresses are announced by ARP and NDP."""
    return egress_policy(*nodes, addresses=addresses, announce="l2", **fields)

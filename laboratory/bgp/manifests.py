"""Builds manifests of BGP objects and L2 announcement policies for tests. No I/O."""

from collections.abc import Mapping
from typing import Any, Final

from cilia.cli.localcluster.layout import HUB_ADDRESS
from laboratory.balancing.manifests import Manifest
from laboratory.bgp.router import ROUTER_ASN

NODE_ASN: Final = 64513
POD_NETWORKS: Final[Manifest] = {"advertisementType": "PodCIDR"}
ALL_SERVICES: Final[Manifest] = {
    "advertisementType": "Service",
    "service": {"addresses": ["LoadBalancerIP", "ExternalIP"]},
    "selector": {"matchExpressions": [{"key": "unused", "operator": "NotIn", "values": ["never"]}]},
}


def cilium_object(kind: str, name: str, spec: Mapping[str, Any], **metadata: Any) -> Manifest:
    """Return a cluster-wide object of the kind ``Cilium<kind>``."""
    version = "cilium.io/v2alpha1" if kind.startswith("L2") else "cilium.io/v2"
    return {"apiVersion": version, "kind": f"Cilium{kind}", "metadata": {"name": name, **metadata}, "spec": dict(spec)}


def peer(**fields: Any) -> Manifest:
    """Return a peer, by default the cluster's hub. None leaves a field out."""
    usual = {"name": "router", "peerAddress": str(HUB_ADDRESS), "peerASN": ROUTER_ASN, "peerConfigRef": {"name": "tor"}}
    return {key: value for key, value in (usual | fields).items() if value is not None}


def cluster_config(*peers: Manifest, name: str = "racks", **spec: Any) -> Manifest:
    """Return a cluster config with the one instance ``main``."""
    instance = {"name": "main", "localASN": NODE_ASN, "peers": [*peers] or [peer()]}
    return cilium_object("BGPClusterConfig", name, {"bgpInstances": [instance], **spec})


def peer_config(*, bfd: str = "false", **spec: Any) -> Manifest:
    """Return the peer config ``tor``, which selects :func:`advertisement` for both families."""
    selector = {"matchLabels": {"advertise": "bgp"}}
    families = [{"afi": afi, "safi": "unicast", "advertisements": selector} for afi in ("ipv4", "ipv6")]
    return cilium_object("BGPPeerConfig", "tor", {"families": families, **spec}, annotations={"cilia.io/bfd": bfd})


def advertisement(*entries: Manifest) -> Manifest:
    """Return an advertisement, by default of all Services."""
    spec = {"advertisements": [*entries] or [ALL_SERVICES]}
    return cilium_object("BGPAdvertisement", "public", spec, labels={"advertise": "bgp"})


def l2_policy(**spec: Any) -> Manifest:
    """Return an L2 policy, by default for all LoadBalancer addresses."""
    return cilium_object("L2AnnouncementPolicy", "lan", {"loadBalancerIPs": True, **spec})

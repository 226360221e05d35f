"""Builds Service, EndpointSlice and CiliumLoadBalancerIPPool manifests for tests."""

from collections.abc import Mapping
from typing import Any, Final

Manifest = dict[str, Any]

NAMESPACE: Final = "shop"
PORT: Final = 80
TARGET_PORT: Final = 8080
PROTOCOLS: Final = ("tcp", "udp")
BALANCER_NETWORKS: Final = ("203.0.113.0/25", "2001:db8:80::/113")
EXTERNAL_IPS: Final = ("203.0.113.200", "2001:db8:80::f000")
PUBLIC_NETWORKS: Final = ("203.0.113.0/24", "2001:db8:80::/112")
"""Networks of both the LoadBalancer and the external addresses."""
ANY_EXTERNAL_IP: Final = (("external-networks", "0.0.0.0/0,::/0"),)
"""Settings of the loadbalancer with which every external IP serves pods and nodes."""


def service(name: str = "web", annotations: Mapping[str, str] | None = None, **spec: Any) -> Manifest:
    """Return a dual-stack LoadBalancer for the pods ``app: web``, at PORT by TCP and UDP.

    Args:
        annotations: Those without a prefix get ``service.cilium.io/``.
        spec: Other fields; None leaves one out.
    """
    ports = [{"name": each, "protocol": each.upper(), "port": PORT, "targetPort": TARGET_PORT} for each in PROTOCOLS]
    usual = {"type": "LoadBalancer", "ipFamilyPolicy": "PreferDualStack", "selector": {"app": "web"}, "ports": ports}
    prefixed = {key if "/" in key else f"service.cilium.io/{key}": text for key, text in (annotations or {}).items()}
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "namespace": NAMESPACE, "annotations": prefixed},
        "spec": {field: value for field, value in (usual | spec).items() if value is not None},
    }


def endpoint_slices(of: str, conditions: Mapping[str, Mapping[str, bool]], suffix: str = "") -> list[Manifest]:
    """Return an EndpointSlice per IP family for the Service ``of``, from conditions by address."""
    return [
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": f"{of}{suffix}-{family.lower()}",
                "namespace": NAMESPACE,
                "labels": {"kubernetes.io/service-name": of},
            },
            "addressType": family,
            "ports": [{"name": each, "protocol": each.upper(), "port": TARGET_PORT} for each in PROTOCOLS],
            "endpoints": [
                {"addresses": [address], "conditions": dict(its)}
                for address, its in conditions.items()
                if (":" in address) == (family == "IPv6")
            ],
        }
        for family in ("IPv4", "IPv6")
    ]


def address_pool(name: str = "public", **spec: Any) -> Manifest:
    """Return a pool of BALANCER_NETWORKS, or with other fields."""
    usual = {"blocks": [{"cidr": network} for network in BALANCER_NETWORKS]}
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumLoadBalancerIPPool",
        "metadata": {"name": name},
        "spec": usual | spec,
    }

"""Manifests of pod pools and local redirect policies."""

from typing import Any

from laboratory.balancing.manifests import NAMESPACE, PORT, PROTOCOLS, Manifest

CACHE_PORT = 5353
REDIRECT = "CiliumLocalRedirectPolicy"
POD_POOL = "CiliumPodIPPool"


def family(*cidrs: str, mask: int = 26, **fields: Any) -> Manifest:
    return {"cidrs": list(cidrs), "maskSize": mask, **fields}


def pod_pool(name: str = "blue", **spec: Any) -> Manifest:
    usual = {"ipv4": family("10.50.0.0/24"), "ipv6": family("fd00:50::/112", mask=120)}
    fields = {key: value for key, value in (usual | spec).items() if value is not None}
    return {"apiVersion": "cilium.io/v2alpha1", "kind": POD_POOL, "metadata": {"name": name}, "spec": fields}


def ports(number: int) -> list[Manifest]:
    return [{"name": each, "protocol": each.upper(), "port": str(number)} for each in PROTOCOLS]


def redirect(
    name: str = "cache", *, targets: list[Manifest] | None = None, skips: bool = True, **matcher: Any
) -> Manifest:
    """Return a policy that sends an ``ip``, or else the Service web, to the pods ``app: cache``."""
    if "ip" in matcher:
        frontend = {"addressMatcher": {"toPorts": ports(PORT)} | matcher}
    else:
        frontend = {"serviceMatcher": {"serviceName": "web", "namespace": NAMESPACE} | matcher}
    backend = {
        "localEndpointSelector": {"matchLabels": {"app": "cache"}},
        "toPorts": ports(CACHE_PORT) if targets is None else targets,
    }
    return {
        "apiVersion": "cilium.io/v2",
        "kind": REDIRECT,
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"redirectFrontend": frontend, "redirectBackend": backend, "skipRedirectFromBackend": skips},
    }

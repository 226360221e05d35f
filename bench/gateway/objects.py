"""Builds the objects that the benchmark applies. The route ``a`` serves the host ``a.test``."""

from typing import Any, Final

Manifest = dict[str, Any]

NAMESPACE: Final = "bench"
PORT: Final = 80
CERTIFICATE: Final = "certificate"
ADDRESSES: Final = {"cilia": "172.31.201.9", "by_hand": "172.31.201.10", "traefik": "172.31.201.11"}
"""The LoadBalancer address of each proxy."""
_GATEWAY_API: Final = "gateway.networking.k8s.io/v1"


def _manifest(version: str, kind: str, name: str, **spec: object) -> Manifest:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def pool() -> Manifest:
    """Return the pool of the proxies' addresses."""
    blocks = [{"cidr": "172.31.201.0/28"}]
    return _manifest("cilium.io/v2", "CiliumLoadBalancerIPPool", "proxies", blocks=blocks, announce=True)


def gateway() -> Manifest:
    """Return the Gateway, with listeners for HTTP and HTTPS."""
    listeners = [
        {"name": "http", "port": PORT, "protocol": "HTTP"},
        {"name": "https", "port": 443, "protocol": "HTTPS", "tls": {"certificateRefs": [{"name": CERTIFICATE}]}},
    ]
    addresses = [{"value": ADDRESSES["cilia"]}]
    return _manifest(
        _GATEWAY_API, "Gateway", "main", gatewayClassName="cilium", addresses=addresses, listeners=listeners
    )


def route(name: str, backend: str, *, has_tls: bool = False) -> Manifest:
    """Return a route of one host to one Service."""
    parent = {"name": "main"} if has_tls else {"name": "main", "sectionName": "http"}
    rules = [{"backendRefs": [{"name": backend, "port": PORT}]}]
    return _manifest(_GATEWAY_API, "HTTPRoute", name, parentRefs=[parent], hostnames=[f"{name}.test"], rules=rules)


def service(name: str, app: str) -> Manifest:
    """Return a Service for the pods of an app."""
    return _manifest("v1", "Service", name, selector={"app": app}, ports=[{"port": PORT}])


def site(name: str) -> list[Manifest]:
    """Return a route to nginx, and a Service of its own."""
    return [service(name, "web"), route(name, name)]


def load_balancer(app: str, address: str, *ports: int) -> Manifest:
    """Return a Service that exposes a peer in the same way as the gateway."""
    exposure = {"type": "LoadBalancer", "loadBalancerIP": address, "externalTrafficPolicy": "Local"}
    named = [{"name": f"port-{port}", "port": port} for port in ports]
    return _manifest("v1", "Service", app, selector={"app": app}, ports=named, **exposure)

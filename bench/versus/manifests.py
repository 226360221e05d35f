"""The policies and Services that both sides get."""

from collections.abc import Mapping
from typing import Final

from bench.traffic import PORT
from laboratory.balancing.manifests import NAMESPACE, Manifest, endpoint_slices, service

EGRESS_ONLY_PORT: Final = PORT + 1
"""The client's policy allows this port, but the servers' policy does not."""
INGRESS_ONLY_PORT: Final = PORT + 2
"""The servers' policy allows this port, but the client's policy does not."""
DOMAIN: Final = "allowed.test"
Labels = Mapping[str, str]


def base_policies(new_pods: Labels) -> list[Manifest]:
    """Return the policies of the client, the servers, the resolver and new pods."""
    client, server, names = {"app": "client"}, {"app": "server"}, [{"matchPattern": f"*.{DOMAIN}"}]
    lookups = _rule("to", {"app": "dns"}, "UDP", 53)
    lookups["toPorts"][0]["rules"] = {"dns": names}
    return [
        _policy("client", client, egress=[_rule("to", server, "TCP", PORT, EGRESS_ONLY_PORT)]),
        _policy("server", server, ingress=[_rule("from", client, "TCP", PORT, INGRESS_ONLY_PORT)]),
        _policy("resolver", {"app": "resolver"}, egress=[lookups, {"toFQDNs": names}]),
        _cluster_wide(_policy("new", new_pods, egress=[_rule("to", server, "UDP", PORT)])),
        _cluster_wide(_policy("from-new", server, ingress=[_rule("from", new_pods, "UDP", PORT)])),
    ]


def group_policy(group: str, port: int) -> Manifest:
    """Return the policy that opens one UDP port of a group's pods to the prober."""
    return _policy(group, {"group": group}, ingress=[_rule("from", {"app": "prober"}, "UDP", port)])


def cluster_ip(name: str, address: str, backend: str) -> tuple[Manifest, Manifest]:
    """Return a Service with one backend, and its EndpointSlice."""
    ports = [{"name": "tcp", "protocol": "TCP", "port": PORT}]
    front = service(
        name, type="ClusterIP", ipFamilyPolicy=None, selector=None, clusterIP=address, clusterIPs=[address], ports=ports
    )
    return front, endpoint_slices(name, {backend: {"ready": True}})[0] | {"ports": ports}


def _rule(direction: str, peer: Labels, protocol: str, *ports: int) -> Manifest:
    listed = [{"port": str(port), "protocol": protocol} for port in ports]
    return {f"{direction}Endpoints": [{"matchLabels": peer}], "toPorts": [{"ports": listed}]}


def _policy(name: str, subject: Labels, **rules: list[Manifest]) -> Manifest:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"endpointSelector": {"matchLabels": subject}, **rules},
    }


def _cluster_wide(policy: Manifest) -> Manifest:
    return policy | {"kind": "CiliumClusterwideNetworkPolicy", "metadata": {"name": policy["metadata"]["name"]}}

"""Objects as an API server of Kubernetes 1.34 gives them, with its defaults."""

from typing import Any

from laboratory.kubernetes.fake_api.storage import Json

CNP, CCNP, GROUP = "CiliumNetworkPolicy", "CiliumClusterwideNetworkPolicy", "CiliumCIDRGroup"
POOL = "CiliumLoadBalancerIPPool"


def manifest(version: str, kind: str, key: str, **fields: Any) -> Json:
    namespace, _, name = key.rpartition("/")
    metadata = {"name": name, **({"namespace": namespace} if namespace else {})}
    return {"apiVersion": version, "kind": kind, "metadata": metadata, **fields}


def marked(body: Json, **parts: dict[str, str]) -> Json:
    """Return an object with other ``labels`` or ``annotations``."""
    return {**body, "metadata": {**body["metadata"], **parts}}


def cnp(name: str = "db", port: int | str = 80, app: str = "db", **spec: Any) -> Json:
    rule = {"fromEndpoints": [{"matchLabels": {"app": "web"}}], "toPorts": [{"ports": [{"port": str(port)}]}]}
    usual = {"endpointSelector": {"matchLabels": {"app": app}}, "ingress": [rule]}
    return manifest("cilium.io/v2", CNP, f"shop/{name}", spec=usual | spec)


def network_policy(name: str = "closed", **spec: Any) -> Json:
    usual = {"podSelector": {}, "policyTypes": ["Ingress"]}
    return manifest("networking.k8s.io/v1", "NetworkPolicy", f"shop/{name}", spec=usual | spec)


def pool(first: int = 1, last: int = 9, name: str = "public", **spec: Any) -> Json:
    blocks = [{"start": f"203.0.113.{first}", "stop": f"203.0.113.{last}"}]
    return manifest("cilium.io/v2", POOL, name, spec={"blocks": blocks, **spec})


def service(name: str = "web", address: str = "10.111.0.1", node_port: int = 0, **spec: Any) -> Json:
    port = {"name": "http", "protocol": "TCP", "port": 80, "targetPort": "http"}
    usual = {
        "type": "NodePort" if node_port else "ClusterIP",
        "ports": [port | ({"nodePort": node_port} if node_port else {})],
        "selector": {"app": name},
        "clusterIP": address,
        "clusterIPs": [address],
        "ipFamilies": ["IPv4"],
        "ipFamilyPolicy": "SingleStack",
        "sessionAffinity": "None",
        "internalTrafficPolicy": "Cluster",
        **({"externalTrafficPolicy": "Cluster"} if node_port else {}),
    }
    return manifest("v1", "Service", f"shop/{name}", spec=usual | spec)


def balancer(name: str = "web", number: int = 1, **spec: Any) -> Json:
    usual = {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": True}
    return service(name, f"10.111.0.{number}", 30_000 + number, **usual | spec)


def with_ingress(body: Json, *addresses: str, is_ours: bool = True) -> Json:
    """Return a service with addresses in its status, as Cilia, Cilium or a cloud write it."""
    satisfied = {"type": "cilium.io/IPAMRequestSatisfied", "status": "True", "reason": "satisfied", "message": ""}
    conditions = [satisfied | {"lastTransitionTime": "2026-01-01T00:00:00Z"}] * is_ours
    ingress = [{"ip": each, "ipMode": "VIP"} for each in addresses]
    return {**body, "status": {"loadBalancer": {"ingress": ingress}, "conditions": conditions}}


def endpoint(address: str, **fields: Any) -> Json:
    target = {"kind": "Pod", "namespace": "shop", "name": f"web-{address[-1]}", "uid": "0"}
    usual = {
        "conditions": {"ready": True, "serving": True, "terminating": False},
        "nodeName": "n1",
        "targetRef": target,
    }
    return {"addresses": [address], **usual, **fields}


def endpoint_slice(*endpoints: Json, of: str = "web", **fields: Any) -> Json:
    usual = {
        "addressType": "IPv4",
        "endpoints": endpoints or None,
        "ports": [{"name": "http", "protocol": "TCP", "port": 8080}],
    }
    return marked(
        manifest("discovery.k8s.io/v1", "EndpointSlice", f"shop/{of}-x7k2p", **usual | fields),
        labels={
            "kubernetes.io/service-name": of,
            "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
        },
        annotations={"endpoints.kubernetes.io/last-change-trigger-time": "2026-01-01T00:00:00Z"},
    )

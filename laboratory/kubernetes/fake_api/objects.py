"""Builds minimal Namespace, Node and Pod manifests for tests."""

from laboratory.kubernetes.fake_api.storage import Json


def namespace(name: str, **labels: str) -> Json:
    """Return a Namespace."""
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}


def node(name: str, *pod_cidrs: str, **labels: str) -> Json:
    """Return a Node."""
    spec = {"podCIDRs": list(pod_cidrs)} if pod_cidrs else {}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}, "spec": spec}


def pod(key: str, on: str = "node1", **labels: str) -> Json:
    """Return the Pod ``namespace/name`` that is bound to a node."""
    space, _, name = key.partition("/")
    spec = {"nodeName": on, "containers": [{"name": "main", "image": "pause"}]}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"namespace": space, "name": name, "labels": labels},
        "spec": spec,
    }

"""Builds the policies for the mesh tests."""

from typing import Any, Final

from cilia.contracts.labels import CLUSTER
from laboratory.balancing.manifests import Manifest

ANY_CLUSTER: Final = {"matchExpressions": [{"key": CLUSTER, "operator": "Exists"}]}


def pods(app: str = "", cluster: str = "") -> Manifest:
    """Return a selector; what is empty it doesn't ask for."""
    return {"matchLabels": {key: value for key, value in (("app", app), (CLUSTER, cluster)) if value}}


def in_shop(name: str, subjects: Manifest, **rules: Any) -> Manifest:
    """Return a policy of the namespace ``shop``."""
    metadata, spec = {"name": name, "namespace": "shop"}, {"endpointSelector": subjects, **rules}
    return {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata, "spec": spec}


def clusterwide(name: str, subjects: Manifest, **rules: Any) -> Manifest:
    """Return a policy of all namespaces."""
    return in_shop(name, subjects, **rules) | {"kind": "CiliumClusterwideNetworkPolicy", "metadata": {"name": name}}

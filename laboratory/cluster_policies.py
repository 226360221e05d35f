"""Builds ClusterNetworkPolicies for tests."""

from typing import Any, Final

Json = dict[str, Any]
KIND: Final = "ClusterNetworkPolicy"
ALL_PODS: Final[Json] = {"namespaces": {}}
ALL_ADDRESSES: Final[Json] = {"networks": ["0.0.0.0/0", "::/0"]}


def pods(app: str) -> Json:
    """Return the subject or peer for an app's pods in all namespaces."""
    return {"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": app}}}}


def port(number: int, protocol: str = "tcp") -> Json:
    """Return an element of ``protocols``."""
    return {protocol: {"destinationPort": {"number": number}}}


def ingress(action: str, peer: Json, *protocols: Json) -> Json:
    """Return an ingress rule."""
    return {"action": action, "from": [peer], **({"protocols": [*protocols]} if protocols else {})}


def egress(action: str, peer: Json, *protocols: Json) -> Json:
    """Return an egress rule."""
    return {"action": action, "to": [peer], **({"protocols": [*protocols]} if protocols else {})}


def cluster_policy(name: str, *rules: Json, **fields: object) -> Json:
    """Return a policy. Without ``fields`` of the spec, it is an Admin policy for all pods."""
    spec: Json = {"tier": "Admin", "priority": 10, "subject": ALL_PODS, **fields}
    for rule in rules:
        spec.setdefault("egress" if "to" in rule else "ingress", []).append(rule)
    return {"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": KIND, "metadata": {"name": name}, "spec": spec}

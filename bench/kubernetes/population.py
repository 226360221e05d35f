"""Generates Kubernetes objects: 100 workloads per namespace, each with ten pods and a policy."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from laboratory.kubernetes.fake_api.objects import namespace
from laboratory.kubernetes.fake_api.storage import Json

REPLICAS: Final = 10
WORKLOADS: Final = 100
PODS_OF_NODE: Final = 20
RECORDED: Final = Path(__file__).parents[2] / "tests/unit/kubernetes/api/recorded/page2.json"
"""A pod recorded from a real API server. Its managedFields are tripled to imitate a kubelet's."""


def policy(space: str, name: str, selected: dict[str, str], port: int) -> Json:
    """Return a NetworkPolicy that lets the namespace's clients reach one port of some pods."""
    rule = {"from": [{"podSelector": {"matchLabels": {"app": "client"}}}], "ports": [{"protocol": "UDP", "port": port}]}
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"namespace": space, "name": name},
        "spec": {"podSelector": {"matchLabels": selected}, "ingress": [rule], "policyTypes": ["Ingress"]},
    }


def pods(count: int) -> Iterator[Json]:
    """Yield pods of some 3 kB, with their namespaces."""
    model = json.loads(RECORDED.read_text())["items"][0]
    shared = {"managedFields": 3 * model["metadata"]["managedFields"]}
    for number in range(count):
        workload = number // REPLICAS
        space = f"team-{workload // WORKLOADS}"
        if number % (REPLICAS * WORKLOADS) == 0:
            yield namespace(space, team=space)
        labels = {"app": f"app-{workload}", "tier": "backend", "pod-template-hash": f"{workload:010x}"}
        metadata = {**shared, "namespace": space, "name": f"app-{workload}-{number:07x}", "labels": labels}
        spec = {**model["spec"], "nodeName": f"node{number % (count // PODS_OF_NODE)}"}
        yield {**model, "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}


def policies(count: int) -> Iterator[Json]:
    """Yield the policies of ``count`` workloads."""
    for number in range(count):
        yield policy(f"team-{number // WORKLOADS}", f"app-{number}", {"app": f"app-{number}"}, 1000 + number % 1000)

"""Defines the scale benchmark's pods, Services and policies for a given number of nodes. No I/O.

Each node runs 200 pods of Deployments, placed at random, and one pod of a DaemonSet. A namespace
has 250 pods with nine identities, and five Services with five backends each. Each pod is computed
from its index, so that the benchmark does not keep a million objects.
"""

from array import array
from collections.abc import Iterator, Sequence
from functools import cache
from random import Random
from typing import Final

from bench.scale.population import NAMESPACE_PODS, SimulatedPod, namespace_name, policies, probe
from cilia.contracts.identities import FIRST_ALLOCATED, Numbering
from cilia.contracts.ids import EndpointId, Identity
from cilia.contracts.labels import Labels, workload

FULL_NODES: Final = 5_000
MAX_NODES: Final = 20_000
MAX_SERVICES: Final = 40_000
"""Their backends fill three quarters of ``cilia_backends``. Further namespaces have no Services."""
REAL_NODES: Final = 3
"""The nodes with the first numbers run real agents."""
NODE_PODS: Final = 200
POLICIES_PER_NODE: Final = 2
POD_LIFE_SECONDS: Final = 3600.0
BACKENDS: Final = dict.fromkeys(("db", "dns", "auth", "queue", "search"), 5)
"""Deployment that has a Service -> number of its pods."""
DEPLOYMENTS: Final = {"web": 100, "api": 60, "worker": 40, "cache": 25, **BACKENDS}
NAMESPACE_LABEL: Final = "k8s:io.kubernetes.pod.namespace"
DENIAL: Final = f"""apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {{name: quarantine}}
spec:
  endpointSelector: {{}}
  ingressDeny: [{{fromEndpoints: [{{matchLabels: {{{NAMESPACE_LABEL}: team-2}}}}]}}]
"""
"""An administrator's denial. A quarter of the namespaces also have a rule that allows all pods."""
_APPS: Final = tuple((index, app) for index, (app, pods) in enumerate(DEPLOYMENTS.items()) for _ in range(pods))
_DAEMON_PLACE: Final = (probe(0).identity - FIRST_ALLOCATED) // len(DEPLOYMENTS)
"""The namespace that would get the DaemonSet's identity. That range of identities is skipped."""


class Workload:
    """The contents of a cluster with a number of nodes."""

    def __init__(self, nodes: int) -> None:
        self.nodes = nodes
        self.pods = nodes * NODE_PODS
        self.namespaces = self.pods // NAMESPACE_PODS
        self.service_count = min(self.namespaces * len(BACKENDS), MAX_SERVICES)
        self.numbering = Numbering() if self.namespaces < _DAEMON_PLACE else Numbering(cluster_id_bits=6)
        self.churn_per_second = self.pods / POD_LIFE_SECONDS
        self._numbers = array("I", range(self.pods))
        Random(1).shuffle(self._numbers)

    def pod(self, node: int, slot: int, generation: int = 0) -> SimulatedPod:
        """Return one of a node's NODE_PODS pods. Its name is as long as Kubernetes makes it."""
        number = self._numbers[node * NODE_PODS + slot]
        namespace, app = namespace_name(number // NAMESPACE_PODS), _APPS[number % NAMESPACE_PODS][1]
        name = f"{app}-{generation:010x}-{number:05x}"
        return SimulatedPod(node, EndpointId(slot + 1), name, namespace, _labels(namespace, app), _identity(number))

    def pods_on(self, node: int) -> list[SimulatedPod]:
        """Return all pods that a node starts with."""
        return [*(self.pod(node, slot) for slot in range(NODE_PODS)), probe(node)]

    def identities_on(self, node: int) -> Sequence[int]:
        """Return the distinct identities of a node's pods."""
        numbers = self._numbers[node * NODE_PODS : (node + 1) * NODE_PODS]
        return array("I", {*map(_identity, numbers), probe(node).identity})

    def selected_namespaces(self, nodes: range) -> set[str]:
        """Return the namespaces whose pods the policies on some nodes may select."""
        named_in_policies = map(namespace_name, range(3))
        return {pod.namespace for node in nodes for pod in self.pods_on(node)}.union(named_in_policies)

    def policies(self) -> Iterator[str]:
        """Yield the YAML documents of all policies."""
        yield from policies(self.nodes * POLICIES_PER_NODE - 1, self.pods)
        yield DENIAL

    def services(self) -> Iterator[str]:
        """Yield the YAML documents of all Services."""
        places = range(self.service_count // len(BACKENDS))
        return (service(namespace_name(place), app, 80) for place in places for app in BACKENDS)


def service(namespace: str, app: str, port: int) -> str:
    """Return the YAML document of a Deployment's Service."""
    return (
        f"apiVersion: v1\nkind: Service\nmetadata: {{name: {app}, namespace: {namespace}}}\n"
        f"spec: {{selector: {{app: {app}}}, ports: [{{port: {port}, targetPort: 8080}}]}}\n"
    )


def is_backend(pod: SimulatedPod) -> bool:
    """Return whether a Service selects a pod."""
    return pod.name.partition("-")[0] in BACKENDS


def namespace_identities(identity: Identity) -> range:
    """Return all identities of the namespace that an identity belongs to."""
    first = identity - (identity - FIRST_ALLOCATED) % len(DEPLOYMENTS)
    return range(first, first + len(DEPLOYMENTS))


def _identity(number: int) -> Identity:
    place, within = divmod(number, NAMESPACE_PODS)
    place += place >= _DAEMON_PLACE
    return Identity(FIRST_ALLOCATED + place * len(DEPLOYMENTS) + _APPS[within][0])


@cache
def _labels(namespace: str, app: str) -> Labels:
    return workload(namespace, {"app": app})

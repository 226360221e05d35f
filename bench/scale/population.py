"""Generates the pods and policies of a simulated cluster, each from its index. No I/O."""

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple

from cilia.contracts.identities import FIRST_ALLOCATED, Numbering
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.labels import Labels, workload

DEPLOYMENTS: Final = {"web": 100, "api": 60, "worker": 40, "cache": 25, "db": 15, "dns": 10}
"""Pods of each Deployment of a namespace."""
NAMESPACE_PODS: Final = sum(DEPLOYMENTS.values())
APPS: Final = tuple(app for app, pods in DEPLOYMENTS.items() for _ in range(pods))
PROBES: Final = "bench"
"""Namespace of the probe pods, which are used to measure latency."""
PROBE_ID: Final = EndpointId(250)


class Size(NamedTuple):
    """Size of a cluster."""

    nodes: int
    pods: int


class SimulatedPod(NamedTuple):
    """A pod and where it runs."""

    node: int
    id: EndpointId
    name: str
    namespace: str
    labels: Labels
    identity: Identity


@dataclass(frozen=True, slots=True)
class Growth:
    """Nodes and pods that are added in one step; the pods run on ``homes``."""

    nodes: range
    pods: range
    homes: range


def pods_of(growth: Growth, seed: int = 1) -> Iterator[SimulatedPod]:
    """Yield the pods of a step, each Deployment's spread over all homes."""
    numbers = list(growth.pods)
    Random(seed).shuffle(numbers)
    for at, number in enumerate(numbers):
        turn, home = divmod(at, len(growth.homes))
        yield pod(number, growth.homes[home], EndpointId(turn + 1))


def pod(number: int, node: int, endpoint: EndpointId) -> SimulatedPod:
    """Return the pod with a number."""
    place, within = divmod(number, NAMESPACE_PODS)
    app, namespace = APPS[within], namespace_name(place)
    identity = Identity(FIRST_ALLOCATED + place * len(DEPLOYMENTS) + list(DEPLOYMENTS).index(app))
    return SimulatedPod(node, endpoint, f"{app}-{number}", namespace, workload(namespace, {"app": app}), identity)


def probe(node: int) -> SimulatedPod:
    """Return a node's probe pod, which is used to measure latency."""
    labels = workload(PROBES, {"spread": "yes"})
    return SimulatedPod(node, PROBE_ID, f"probe-{node}", PROBES, labels, Identity(Numbering().numbers[-1]))


def namespace_name(place: int) -> str:
    """Return a namespace's name. The first is kube-system, which has the DNS servers."""
    return f"team-{place}" if place else "kube-system"


def node_name(number: int) -> NodeName:
    """Return the name of a node."""
    return NodeName(f"node-{number}")


def policies(count: int, pods: int) -> Iterator[str]:
    """Yield ``count`` policies, spread over the namespaces of a cluster with ``pods`` pods."""
    namespaces = max(1, pods // NAMESPACE_PODS)
    for number in range(count):
        turn, place = divmod(number, namespaces)
        yield _document(f"p{number}", namespace_name(place), KINDS[(turn + place) % len(KINDS)])


def _document(name: str, namespace: str, spec: str) -> str:
    head = "apiVersion: cilium.io/v2\nkind: CiliumNetworkPolicy"
    return f"{head}\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{{spec}}}\n"


_NAMESPACE: Final = "k8s:io.kubernetes.pod.namespace"
_PORT: Final = "toPorts: [{ports: [{port: '%d', protocol: %s}]}]"
_SAME_NAMESPACE: Final = "endpointSelector: {}, ingress: [{fromEndpoints: [{}]}]"
_DNS: Final = (
    "endpointSelector: {}, egress: [{toEndpoints: [{}]}, "
    f"{{toEndpoints: [{{matchLabels: {{{_NAMESPACE}: kube-system, app: dns}}}}], {_PORT % (53, 'UDP')}}}]"
)
_ANY_NAMESPACE: Final = (
    "endpointSelector: {matchLabels: {app: web}}, ingress: "
    f"[{{fromEndpoints: [{{matchExpressions: [{{key: {_NAMESPACE}, operator: Exists}}]}}], {_PORT % (443, 'TCP')}}}]"
)
_WORLD: Final = (
    "endpointSelector: {matchLabels: {app: worker}}, egress: "
    "[{toCIDRSet: [{cidr: 0.0.0.0/0, except: [10.0.0.0/8, 172.16.0.0/12]}]}]"
)
_DENY: Final = (
    "endpointSelector: {matchLabels: {app: cache}}, ingressDeny: "
    f"[{{fromEndpoints: [{{matchLabels: {{{_NAMESPACE}: team-1, app: worker}}}}]}}]"
)


def _between(client: str, server: str, port: int) -> str:
    peers = f"fromEndpoints: [{{matchLabels: {{app: {client}}}}}]"
    return f"endpointSelector: {{matchLabels: {{app: {server}}}}}, ingress: [{{{peers}, {_PORT % (port, 'TCP')}}}]"


KINDS: Final = (
    _SAME_NAMESPACE,
    _between("api", "db", 5432),
    _DNS,
    _ANY_NAMESPACE,
    _between("web", "api", 8080),
    _SAME_NAMESPACE,
    _between("api", "cache", 6379),
    _WORLD,
    _between("worker", "db", 5432),
    _DENY,
)
"""The policy specs through which each namespace cycles."""

"""Summarises sampled denied flows per pod, as text for Kubernetes Events. No I/O.

The text reveals nothing about other namespaces: no pod names or addresses, and no names of policies
outside the pod's namespace.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import zip_longest
from typing import Final

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow
from cilia.contracts.identities import Reserved
from cilia.contracts.labels import cluster_in
from cilia.contracts.tables import policy_name

MAX_LISTED: Final = 3
"""Maximum number of distinct flows that an Event lists."""


def denying_pod(flow: Flow) -> str:
    """Return ``namespace/name`` of the pod whose policy denied a flow."""
    return flow.source_endpoint if flow.direction is Direction.EGRESS else flow.destination_endpoint


def describe(flow: Flow) -> str:
    """Describe a denied flow without revealing details of other namespaces."""
    own = denying_pod(flow).partition("/")[0] + "/"
    if flow.direction is Direction.EGRESS:
        way = f"egress to {_describe_peer(own, flow.destination_endpoint, flow.destination_labels, flow.destination)}"
    else:
        way = f"ingress from {_describe_peer(own, flow.source_endpoint, flow.source_labels, flow.source)}"
    cause = "by a deny rule" if flow.policy else "no rule allows it"
    if (name := policy_name(flow.policy)).startswith(own):
        cause += f" of {name.removeprefix(own)}"
    return f"{way} on {flow.protocol}/{flow.destination_port}, {cause}"


def _describe_peer(own: str, pod: str, labels: tuple[str, ...], address: str) -> str:
    if cluster_in(labels):
        return "a pod in another cluster"
    if pod.startswith(own):
        return f"pod {pod.removeprefix(own)}"
    if not pod and Reserved.WORLD.label in labels:
        return address
    return "a pod in another namespace" if pod else "an address in the cluster"


class Denials:
    """Denied flows by pod."""

    def __init__(self) -> None:
        self._by_pod: defaultdict[str, Counter[str]] = defaultdict(Counter)

    def add(self, flow: Flow) -> None:
        """Count a flow."""
        self._by_pod[denying_pod(flow)][describe(flow)] += 1

    def messages(self) -> Iterator[tuple[str, str]]:
        """Yield each pod with its message, round-robin by namespace so that none starves
        another.
        """
        by_namespace: defaultdict[str, list[str]] = defaultdict(list)
        for pod in self._by_pod:
            by_namespace[pod.partition("/")[0]].append(pod)
        for turn in zip_longest(*by_namespace.values()):
            for pod in filter(None, turn):
                flows = self._by_pod[pod]
                listed = [f"{words} ({count}x)" for words, count in flows.most_common(MAX_LISTED)]
                more = [f"{len(flows) - MAX_LISTED} more"] if len(flows) > MAX_LISTED else []
                yield pod, f"Policy denied {'; '.join(listed + more)}"

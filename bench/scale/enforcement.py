"""Measures how soon policies and new pods take effect on the nodes, in the scale benchmark."""

import asyncio
import math
import time
from collections.abc import Sequence
from itertools import count
from typing import Final

from bench.scale.churn import SPARE_IDS, Churn
from bench.scale.cluster import NODES, Cluster, PhaseFailed
from bench.scale.phases import Figures, figure
from bench.scale.population import PROBES, node_name, probe
from bench.scale.rows import address_of
from bench.scale.workload import NAMESPACE_LABEL, REAL_NODES
from cilia.contracts.agent import AwaitAddresses, EndpointPolicy
from cilia.contracts.identity_service import WithdrawEndpoint
from cilia.contracts.ids import EndpointId
from cilia.contracts.labels import workload
from cilia.contracts.messages import Empty, Revised
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.realisation import Realised, WaitRealised

WAIT_SECONDS: Final = 60.0
PAUSE_SECONDS: Final = 0.3
CLIENTS: Final = "clients"
"""Namespace of the new pods."""
SAMPLED_PODS: Final = 40
NEW_PODS: Final = 20
_ports = count(10_000)


def policy(namespace: str) -> str:
    """Return a policy that opens a new port of all pods in a namespace to the clients."""
    return _allow("CiliumNetworkPolicy", f", namespace: {namespace}", f"matchLabels: {{{NAMESPACE_LABEL}: {CLIENTS}}}")


def cluster_wide_policy(namespace: str = "") -> str:
    """Return a policy that opens a new port of all pods to all pods, or to one namespace."""
    return _allow(
        "CiliumClusterwideNetworkPolicy", "", namespace and f"matchLabels: {{{NAMESPACE_LABEL}: {namespace}}}"
    )


def _allow(kind: str, scope: str, peers: str) -> str:
    ports = f"toPorts: [{{ports: [{{port: '{next(_ports)}', protocol: TCP}}]}}]"
    return (
        f"apiVersion: cilium.io/v2\nkind: {kind}\nmetadata: {{name: bench{scope}}}\n"
        f"spec: {{endpointSelector: {{}}, ingress: [{{fromEndpoints: [{{{peers}}}], {ports}}}]}}\n"
    )


async def subject_entries(cluster: Cluster, name: str) -> Figures:
    """Count the entries that a real node's kernel has for a sample of its pods."""
    bus, pods = cluster.bus, [pod for pod in cluster.pods.values() if pod.node == NODES[0]][:SAMPLED_PODS]
    subject = bus.subjects.node(NODES[0], "policy-get")
    yield figure(
        name, "entries", [len((await bus.request(subject, pod.reference, EndpointPolicy)).rules) for pod in pods]
    )


async def change_policies(cluster: Cluster, name: str, documents: Sequence[str]) -> Figures:
    """Apply and time each document."""
    results = [await change_policy(cluster, document) for document in documents]
    last, nodes = results[-1]
    for quantity in last:
        yield figure(f"{name}.{quantity}", "ms", [each[quantity] for each, _ in results], f"{nodes:,} nodes")


async def change_policy(cluster: Cluster, document: str) -> tuple[dict[str, float], int]:
    """Time a document from its acceptance to the nodes' acknowledgements, and count those nodes.

    A simulated node programs no kernel, so it counts as no faster than the median real node.
    """
    bus, began, before = cluster.bus, time.monotonic(), cluster.cpu()
    apply, wait = bus.subjects.request("policy", "apply"), bus.subjects.request("policy", "wait")
    changed = await bus.request(apply, ApplyPolicies(document), PoliciesChanged, timeout=WAIT_SECONDS)
    request = WaitRealised(changed.revision, WAIT_SECONDS)
    realised = await bus.request(wait, request, Realised, timeout=WAIT_SECONDS + 10)
    waited = time.monotonic() - began
    real = [each.milliseconds for each in realised.nodes if each.node in NODES]
    if not realised.complete or not real:
        late = realised.stragglers
        raise PhaseFailed(f"{len(real)} real nodes enforce the policy, and {len(late)} nodes are late: {late[:5]}")
    floor = percentile(real, 50)
    times = [max(each.milliseconds, floor) for each in realised.nodes]
    await asyncio.sleep(PAUSE_SECONDS)
    after = cluster.cpu()
    measured = {
        "apply_and_wait.ms": waited * 1e3,
        "p50_ms": percentile(times, 50),
        "p99_ms": percentile(times, 99),
        "slowest_real_node.ms": max(real),
        "stored.ms": realised.storing_milliseconds,
        "policy.cpu_ms": max(after[each] - before[each] for each in cluster.replicas("policy") if each in after) * 1e3,
    }
    return measured, len(times)


def ordinary_policies(cluster: Cluster, changes: int) -> list[str]:
    """Return policies for single namespaces, each of which has a pod on a real node."""
    return [policy(cluster.workload.pod(turn % REAL_NODES, turn).namespace) for turn in range(changes)]


async def new_pods(cluster: Cluster, churn: Churn) -> Figures:
    """Publish pods that the DaemonSet's policy selects, until the real kernels have them."""
    bus, labels, samples = cluster.bus, workload(CLIENTS, {"app": "client"}), list[float]()
    first, *pods = (
        probe(node)._replace(id=EndpointId(SPARE_IDS.stop), name=f"client-{node}", namespace=CLIENTS, labels=labels)
        for node in (0, *range(REAL_NODES, REAL_NODES + NEW_PODS))
    )
    await cluster.create_pod(first)
    identity = cluster.pods[first.node, first.id].endpoint.identity
    async for each in change_policies(cluster, "policy_realised.first_after_start", [policy(PROBES)]):
        yield each
    for pod in pods:
        request, began = AwaitAddresses((address_of(pod),), identity, 5.0), time.monotonic()
        waits = (bus.request(bus.subjects.node(node, "addresses-wait"), request, Empty) for node in NODES)
        await asyncio.gather(churn.publish(pod), *waits)
        samples.append((time.monotonic() - began) * 1e3)
    for pod in pods:  # no simulated agent acknowledges their identity
        await bus.request(
            bus.subjects.request("identity", "withdraw"), WithdrawEndpoint(node_name(pod.node), pod.id), Revised
        )
    yield figure("pod_known.p99_ms", "ms", percentile(samples, 99), f"the slowest of {NEW_PODS} pods, on real nodes")


def percentile(values: Sequence[float], percent: int) -> float:
    """Return the least value that ``percent`` of the values do not exceed."""
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1]

"""Tests that the scale benchmark's cluster has the proportions that its results state."""

from collections import Counter

from bench.scale.enforcement import cluster_wide_policy, policy
from bench.scale.population import probe
from bench.scale.rows import address_of
from bench.scale.workload import BACKENDS, DENIAL, Workload, _identity, namespace_identities
from cilia.model.policy.language.parse import parse_policies

WORKLOAD = Workload(5)
PODS = [pod for node in range(5) for pod in WORKLOAD.pods_on(node)]


def test_benchmark_workload_scales_in_proportion_to_node_count() -> None:
    apps = Counter(pod.name.partition("-")[0] for pod in PODS)
    assert len({address_of(pod) for pod in PODS}) == len({pod.name for pod in PODS}) == 1005
    assert sum(apps[app] for app in BACKENDS) == 100
    assert len(set(WORKLOAD.services())) == WORKLOAD.service_count == 20
    assert len(set(WORKLOAD.policies())) == 10


def test_benchmark_pod_identities_are_consistent_with_labels_nodes_and_namespaces() -> None:
    assert len({(pod.identity, pod.labels) for pod in PODS}) == len({pod.identity for pod in PODS}) == 37
    assert set(WORKLOAD.identities_on(4)) == {pod.identity for pod in PODS if pod.node == 4}
    neighbours = {pod.identity for pod in PODS if pod.namespace == PODS[0].namespace}
    assert set(namespace_identities(PODS[0].identity)) == neighbours


def test_scale_benchmark_policies_are_distinct_and_enforceable() -> None:
    documents = {policy("team-1"), policy("team-1"), cluster_wide_policy(), DENIAL}
    assert [bool(parse_policies(each)[0].unenforced) for each in documents] == [False] * 4


def test_no_deployment_of_large_workload_gets_identity_of_daemon_set() -> None:
    identities = {*map(_identity, range(1_812_000, 1_815_000))}
    assert min(identities) < probe(0).identity < max(identities)
    assert probe(0).identity not in identities

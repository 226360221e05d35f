"""Tests that the scale benchmark spreads pods evenly over nodes and generates valid policies."""

from collections import Counter

import pytest

from bench.scale.population import KINDS, NAMESPACE_PODS, Growth, pods_of, policies
from bench.scale.rows import address_of
from cilia.model.policy.language.parse import parse_policies

GROWTH = Growth(range(10), range(4 * NAMESPACE_PODS), range(10))


def test_scale_benchmark_pods_are_unique_and_spread_evenly_over_nodes() -> None:
    pods = list(pods_of(GROWTH))
    assert set(Counter(pod.node for pod in pods).values()) == {100}
    assert len({address_of(pod) for pod in pods}) == len({pod.name for pod in pods}) == len(pods)


def test_each_benchmark_deployment_has_one_unique_identity() -> None:
    pods = list(pods_of(GROWTH))
    assert len({pod.identity for pod in pods}) == len({pod.labels for pod in pods}) == len(pods) / NAMESPACE_PODS * 6
    assert len({(pod.identity, pod.labels) for pod in pods}) == len({pod.identity for pod in pods})


@pytest.mark.parametrize("kind", range(len(KINDS)))
def test_every_benchmark_policy_kind_is_enforceable(kind: int) -> None:
    text = list(policies(len(KINDS), NAMESPACE_PODS))[kind]
    (parsed,) = parse_policies(text)
    assert parsed.policy.specs
    assert not parsed.unenforced


def test_benchmark_policies_have_unique_names_across_namespaces() -> None:
    parsed = parse_policies("---\n".join(policies(80, 4 * NAMESPACE_PODS)))
    assert len({each.key for each in parsed}) == 80
    assert set(Counter(each.key.split("/")[1] for each in parsed).values()) == {20}

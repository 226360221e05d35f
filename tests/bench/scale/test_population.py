"""Tests that the scale benchmark spreads pods evenly over nodes and generates valid policies."""

from collections import Counter

import pytest

from bench.scale.population import KINDS, NAMESPACE_PODS, Growth, pods_of, policies
from bench.scale.rows import address_of
from cilia.policy.language.parse import parse_policies

GROWTH = Growth(range(10), range(4 * NAMESPACE_PODS), range(10))


def test_nodes_are_equally_full_and_pods_are_distinct() -> None:
    pods = list(pods_of(GROWTH))
    assert set(Counter(pod.node for pod in pods).values()) == {100}
    assert len({address_of(pod) for pod in pods}) == len({pod.name for pod in pods}) == len(pods)


def test_pods_of_one_deployment_have_one_identity_and_no_other_has_it() -> None:
    pods = list(pods_of(GROWTH))
    assert len({pod.identity for pod in pods}) == len({pod.labels for pod in pods}) == len(pods) / NAMESPACE_PODS * 6
    assert len({(pod.identity, pod.labels) for pod in pods}) == len({pod.identity for pod in pods})


@pytest.mark.parametrize("kind", range(len(KINDS)))
def test_every_kind_of_policy_is_one_that_is_enforced(kind: int) -> None:
    text = list(policies(len(KINDS), NAMESPACE_PODS))[kind]
    (parsed,) = parse_policies(text)
    assert parsed.policy.specs
    assert not parsed.unenforced


def test_policies_are_spread_over_namespaces_and_each_has_a_name_of_its_own() -> None:
    parsed = parse_policies("---\n".join(policies(80, 4 * NAMESPACE_PODS)))
    assert len({each.key for each in parsed}) == 80
    assert set(Counter(each.key.split("/")[1] for each in parsed).values()) == {20}

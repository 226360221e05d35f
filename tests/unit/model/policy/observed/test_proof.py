"""Tests the verification of generated policies: which flows stay allowed, become denied or become
allowed.
"""

import pytest

from cilia.contracts.flows import PolicyVerdict
from cilia.model.policy.observed import proof
from cilia.model.policy.observed.proof import ProbedFlow, generate
from cilia.model.policy.observed.proposal import WorkloadFilter
from tests.unit.model.policy.observed.test_proposal import ALL, GRE, HOST, TCP, flow, outside, pod

DENIED = PolicyVerdict.DENIED


def test_generated_policy_check_confirms_that_only_recorded_flows_are_allowed() -> None:
    found = generate(
        [flow(pod("web"), pod("db"), 5432), flow(pod("web"), pod("db"), 22, verdict=DENIED)], ALL, max_prefixes=5
    )
    assert found.proof.is_exact
    assert found.proof.kept == 2
    assert found.proof.refused > 2
    assert {each["metadata"]["name"] for each in found.policies} == {"web", "db"}


def test_pod_replicas_with_same_traffic_share_one_generated_policy() -> None:
    copies = [pod("web", f"k8s:pod-template-hash={number}") for number in range(3)]
    found = generate([flow(copy, pod("db")) for copy in copies], ALL, max_prefixes=5)
    assert found.proof.is_exact
    assert len(found.policies) == 2


def test_generated_policies_separate_pod_replicas_with_different_traffic_by_label() -> None:
    old, new = (pod("web", f"k8s:app.kubernetes.io/version={number}") for number in (1, 2))
    flows = [flow(old, pod("db")), flow(new, pod("db"), verdict=DENIED), flow(new, pod("db"), 9000)]
    found = generate(flows, ALL, max_prefixes=5)
    assert found.proof.is_exact
    assert "app.kubernetes.io/version" in str(found.policies)


def test_generated_policy_check_reports_flow_that_no_rule_can_allow() -> None:
    found = generate([flow(pod("web"), pod("db"), 0, TCP), flow(pod("web"), pod("db"), 80)], ALL, max_prefixes=5)
    assert not found.proof.is_exact
    assert {each.side for each in found.proof.lost} == {"egress", "ingress"}
    assert {(each.source, each.destination) for each in found.proof.lost} == {("shop/web", "shop/db")}
    assert found.proof.kept == 2


def test_generated_policy_check_reports_flows_newly_allowed_by_world_entity() -> None:
    flows = [flow(outside(f"192.0.2.{2 * number}"), pod("web")) for number in range(30)]
    flows += [flow(outside(f"198.51.100.{number}"), pod("web"), verdict=DENIED) for number in range(1, 30)]
    found = generate(flows, ALL, max_prefixes=3)
    assert (found.proof.opened_count, len(found.proof.opened)) == (29, proof.MAX_OPENED_LISTED)
    assert found.proof.opened[0] == ProbedFlow("198.51.100.1", "shop/web", "80/TCP", "ingress")
    assert generate(flows, ALL, max_prefixes=40).proof.is_exact


def test_generated_policy_check_covers_protocols_without_ports() -> None:
    assert generate([flow(pod("a"), pod("b"), 0, GRE)], ALL, max_prefixes=1).proof.kept == 2


def test_generated_policy_check_skips_host_to_pod_traffic() -> None:
    found = generate([flow(HOST, pod("web")), flow(pod("job"), pod("web"))], ALL, max_prefixes=1)
    assert (found.proof.lost, found.proof.opened_count) == ((), 0)


def test_generated_policy_check_covers_only_selected_workloads() -> None:
    found = generate([flow(pod("web"), pod("db"))], WorkloadFilter(workload="shop/db"), max_prefixes=1)
    assert (found.proof.kept, len(found.policies)) == (1, 1)


def test_policy_generation_without_flows_gives_empty_result() -> None:
    found = generate([], ALL, max_prefixes=1)
    assert (found.policies, found.proof.kept, found.proof.refused, found.proof.is_exact) == ((), 0, 0, True)


def test_generated_policy_check_samples_test_flows_when_there_are_too_many(monkeypatch: pytest.MonkeyPatch) -> None:
    flows = [flow(pod(f"a{number}"), pod("db"), 80 + number) for number in range(12)]
    every = generate(flows, ALL, max_prefixes=1).proof.refused
    monkeypatch.setattr(proof, "MAX_PROBES", 200)
    some = generate(flows, ALL, max_prefixes=1).proof
    assert some.is_exact
    assert 0 < some.refused < every


@pytest.mark.parametrize("limit", range(100, 110))
def test_generated_policy_check_samples_both_ingress_and_egress(monkeypatch, limit):
    flows = [flow(outside(f"192.0.2.{2 * number}"), pod("web")) for number in range(40)]
    flows += [flow(pod("web"), outside(f"198.51.100.{2 * number}")) for number in range(68)]
    monkeypatch.setattr(proof, "MAX_PROBES", limit)
    assert {each.side for each in generate(flows, ALL, max_prefixes=3).proof.opened} == {"egress", "ingress"}


def test_generated_policy_check_includes_denied_flow_despite_sampling(monkeypatch):
    flows = [flow(outside(f"192.0.2.{2 * number}"), pod("web")) for number in range(30)]
    flows.append(flow(outside("198.51.100.1"), pod("web"), verdict=DENIED))
    monkeypatch.setattr(proof, "MAX_PROBES", 2)
    assert [each.source for each in generate(flows, ALL, max_prefixes=3).proof.opened] == ["198.51.100.1"]


def test_generated_policy_check_cost_is_bounded_when_other_workload_has_many_peers():
    def probes(addresses):
        flows = [flow(pod("crawler"), outside(f"198.18.{at // 256}.{at % 256}")) for at in range(addresses)]
        flows.append(flow(pod("web"), pod("db")))
        return generate(flows, WorkloadFilter(workload="shop/web"), max_prefixes=3).proof.refused

    assert probes(10) < probes(1000) < 1.1 * probes(300)


def test_generated_policy_check_samples_rare_ip_with_distinct_traffic(monkeypatch):
    flows = [flow(pod("web"), outside(f"192.0.2.{2 * number}"), 443) for number in range(100)]
    flows.append(flow(pod("web"), outside("198.51.100.1"), 22))
    monkeypatch.setattr(proof, "MAX_EXTERNAL_PEERS", 4)
    opened = generate(flows, ALL, max_prefixes=3).proof.opened
    assert opened == (ProbedFlow("shop/web", "198.51.100.1", "443/TCP", "egress"),)

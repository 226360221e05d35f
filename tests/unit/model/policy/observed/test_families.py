"""Tests that diff, shadow and unused evaluate a flow between pods in each possible family."""

import json
from dataclasses import replace

import pytest

from cilia.contracts.flows import PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.inspection import ClusterNetworks
from cilia.model.policy.engine.options import Options
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.comparison import compare
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.flows import merge_flows
from cilia.model.policy.observed.shadow import ShadowEvaluator
from cilia.model.policy.observed.usage import count_rule_usage
from laboratory.cluster_policies import cluster_policy, egress

IPV4, IPV6 = ("10.1.0.1/32",), ("fd00::1/128",)


def deny(*networks):
    return parse_policies(json.dumps(cluster_policy("guard", egress("Deny", {"networks": [*networks]}))))[0].policy


def flow_of(addresses, protocol="TCP", verdict=PolicyVerdict.ALLOWED):
    ends = (RecordedPeer((f"k8s:app={app}", "k8s:io.kubernetes.pod.namespace=x"), prefixes=addresses) for app in "ab")
    return RecordedFlow(*ends, protocol, 8, verdict)


@pytest.mark.parametrize("knows_pods", [True, False])
@pytest.mark.parametrize(
    ("networks", "addresses", "protocol", "denials"),
    [
        (["::/0"], IPV4 + IPV6, "TCP", ["denied only over IPv6"]),
        (["10.0.0.0/8"], IPV4 + IPV6, "TCP", ["denied only over IPv4"]),
        (["10.0.0.0/8", "::/0"], IPV4 + IPV6, "TCP", [""]),
        (["::/0"], IPV4 + IPV6, "ICMP", []),
        (["::/0"], IPV4, "TCP", []),
        (["::/0"], IPV6, "TCP", [""]),
        (["0.0.0.0/0"], IPV6, "TCP", []),
    ],
)
def test_previews_report_a_denial_in_any_family_that_the_flow_can_have(
    networks, addresses, protocol, denials, knows_pods
):
    policy, flow = deny(*networks), flow_of(addresses if knows_pods else (), protocol)
    options = Options(networks=() if knows_pods else (ClusterNetworks("", addresses),))
    flows, after = merge_flows([flow]), FlowEvaluator([policy], options)
    assert [each.uncertainty for each in compare(flows, FlowEvaluator([], options), after).newly_denied] == denials
    verdicts = ShadowEvaluator({policy.key: replace(policy, shadow=True)}, options).evaluate_all([flow])
    assert [each.uncertainty for each in verdicts if not each.would_be] == denials
    assert [each.flows for each in count_rule_usage(after, flows)] == [len(denials)]


def test_diff_takes_the_family_of_a_flow_from_its_recorded_verdict():
    for verdict, expected in ((PolicyVerdict.DENIED, 1), (PolicyVerdict.ALLOWED, 0)):
        flows = merge_flows([flow_of(IPV4 + IPV6, verdict=verdict)])
        assert len(compare(flows, FlowEvaluator([deny("::/0")]), FlowEvaluator([])).newly_allowed) == expected

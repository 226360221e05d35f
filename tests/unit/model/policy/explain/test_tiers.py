"""Tests the policy tools with ClusterNetworkPolicies."""

import json
from itertools import product
from random import Random

import pytest
import yaml
from msgspec import convert

from cilia.client.explanations import describe_explanation
from cilia.contracts.explanations import ExplainFlow, PeerSelector
from cilia.contracts.flows import RecordedPeer
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.explanation import explain_flow
from cilia.model.policy.explain.flow_ends import end_of_name, resolve_end
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.tier_warnings import TierWarnings
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.simulate.cases import run_cases
from cilia.model.policy.simulate.cluster import build_cluster
from cilia.model.policy.simulate.description import Description
from laboratory.cluster_policies import ALL_ADDRESSES, ALL_PODS, cluster_policy, egress, ingress, pods, port
from tests.cluster.manual.test_guides import example
from tests.unit.kubernetes.imports.manifests import CNP, cnp, manifest

PODS = [
    {"namespace": "shop", "name": name, "labels": {"app": name.rstrip("2")}, "addresses": [f"10.0.0.{host}"]}
    for host, name in enumerate(("web", "db", "db2", "other"), 1)
]
PASS_WEB = cluster_policy("guard", ingress("Pass", pods("web")), ingress("Deny", ALL_PODS))
BASELINE = cluster_policy("base", ingress("Deny", ALL_PODS), tier="Baseline")
NAMES = {"domainNames": ["*.example.com"]}


def build(*policies, **fields):
    return build_cluster(convert({"pods": PODS, "policies": policies, **fields}, Description))


def explain(cluster, source="shop/web", destination="shop/db"):
    return explain_flow(cluster.engine, ExplainFlow(PeerSelector(source), PeerSelector(destination), "80/TCP"), cluster)


def warnings(policy, *others):
    engine = build(policy, *others).engine
    return TierWarnings(engine.policies.values()).check(engine, parse_policies(json.dumps(policy))[0].policy)


def test_explanation_shows_each_tier_and_a_policy_that_overrides_the_baseline():
    explained = explain(build(PASS_WEB, BASELINE))
    assert [line.strip() for line in describe_explanation(explained) if line.startswith("  tier")] == [
        "tier Admin: Pass by ClusterNetworkPolicy/guard spec.ingress[0] (priority 10)",
        "tier NetworkPolicy: no verdict",
        "tier Baseline: Deny by ClusterNetworkPolicy/base spec.ingress[0] (priority 10)",
    ]
    assert not explained.allowed
    assert explain(build(PASS_WEB, BASELINE, yaml.safe_load(explained.ingress.suggestion))).allowed


def test_example_in_the_guide_has_the_effects_that_it_describes():
    page = "guides/cluster-network-policy.md"
    cluster = build(*yaml.safe_load_all(example(page, "Write a policy").replace("443", "80")))
    assert example(page, "See what decides") in "\n".join(describe_explanation(explain(cluster)))
    assert [explain(cluster, destination=each).allowed for each in ("a.example.com", "a.org")] == [True, False]


def test_admin_deny_gets_no_suggestion():
    side = explain(build(PASS_WEB), "shop/other").ingress
    assert (side.allowed, side.suggestion, [each.tier for each in side.tiers]) == (False, "", ["Admin"])


def test_wildcard_domain_matches_one_or_more_labels():
    cluster = build(cluster_policy("out", egress("Accept", NAMES), egress("Deny", ALL_ADDRESSES)))
    names = ("a.example.com", "a.b.example.com", "example.com")
    assert [explain(cluster, destination=each).allowed for each in names] == [True, True, False]
    assert explain(cluster, destination="192.0.2.1").egress.needs_names


def test_pass_rule_counts_as_covered_by_a_test_case():
    case = {"sources": ["shop/web"], "destinations": ["shop/db"], "ports": ["80/TCP"], "expect": "allowed"}
    assert [each.rule for each in run_cases(build(PASS_WEB, cases=[case])).missed] == ["spec.ingress[1]"]


def test_recorded_flow_is_evaluated_through_the_tiers():
    web, db = (RecordedPeer((f"k8s:app={app}", "k8s:io.kubernetes.pod.namespace=shop")) for app in ("web", "db"))
    evaluator = FlowEvaluator(build(PASS_WEB).engine.policies.values())
    assert evaluator.evaluate(web, db, Packet(6, 80)).ingress.passed_by
    assert not evaluator.evaluate(db, web, Packet(6, 80)).allowed


@pytest.mark.parametrize(
    ("tenant", "rules", "expected"),
    [
        (cnp(), [ingress("Deny", ALL_PODS)], True),
        (cnp(app="not-running"), [ingress("Deny", ALL_PODS)], True),
        (cnp(), [ingress("Pass", pods("web")), ingress("Deny", ALL_PODS)], False),
        (cnp(), [ingress("Deny", ALL_PODS, port(81)), ingress("Deny", pods("other"))], False),
        (cnp(), [ingress("Accept", ALL_PODS)], False),
        (cnp(ingressDeny=[{"fromEntities": ["all"]}]), [ingress("Accept", pods("other"))], True),
        (cnp(egress=[{"toCIDR": ["192.0.2.0/24"]}]), [egress("Deny", {"networks": ["192.0.2.8/32"]})], True),
        (cnp(egress=[{"toFQDNs": [{"matchName": "a.org"}]}]), [egress("Deny", ALL_ADDRESSES)], True),
        (
            cnp(egress=[{"toFQDNs": [{"matchName": "a.example.com"}]}]),
            [egress("Accept", NAMES), egress("Deny", ALL_ADDRESSES)],
            False,
        ),
    ],
)
def test_author_is_warned_only_if_an_admin_rule_overrides_a_rule(tenant, rules, expected):
    found = warnings(tenant, cluster_policy("guard", *rules), BASELINE)
    assert ["overridden where the Admin policy ClusterNetworkPolicy/guard" in each for each in found] == [
        True
    ] * expected


def test_equal_priorities_are_reported_but_not_networks_with_some_local_pods():
    assert "ClusterNetworkPolicy/a comes first" in warnings(PASS_WEB, cluster_policy("a", ingress("Deny", ALL_PODS)))[0]
    assert not warnings(PASS_WEB, BASELINE)
    assert not warnings(cluster_policy("a", egress("Accept", {"networks": ["10.0.0.2/32"]})))
    assert not warnings(cluster_policy("a", egress("Accept", {"networks": ["10.0.0.2/31"]})))


def random_policy(draw, name):
    if draw.random() < 0.6:
        peers = [ALL_PODS, pods("db"), ALL_ADDRESSES, {"networks": ["10.0.0.2/32"]}, NAMES]
        rules = [
            egress("Accept" if peer is NAMES else draw.choice(["Accept", "Deny", "Pass"]), peer, *ports)
            for peer, ports in zip(draw.sample(peers, 2), draw.choices([[], [port(80)]], k=2), strict=True)
        ]
        made = cluster_policy(name, *rules, tier=draw.choice(["Admin", "Baseline"]), priority=draw.randrange(2))
    else:
        section = draw.choice(["egress", "egressDeny"])
        rule = draw.choice([{"toEndpoints": [{"matchLabels": {"app": "db"}}]}, {"toEntities": ["all"]}])
        http = {"rules": {"http": [{"path": "/a"}]}} if section == "egress" and draw.random() < 0.5 else {}
        rule |= draw.choice([{}, {"toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}], **http}]}])
        spec = {"endpointSelector": {}, section: [rule], "enableDefaultDeny": {"egress": draw.random() < 0.5}}
        made = manifest("cilium.io/v2", CNP, f"shop/{name}", spec=spec)
    made["metadata"]["annotations"] = {"cilia.io/audit": "true"} if draw.random() < 0.25 else {}
    return made


def test_explanations_agree_with_the_policy_map_for_random_policies():
    for seed in range(200):
        draw = Random(seed)
        policies = [random_policy(draw, f"p{number}") for number in range(draw.randint(1, 4))]
        cluster = build(*policies, mode=draw.choice(["default", "always"]))
        engine, evaluator = cluster.engine, Evaluator(cluster.engine)
        web, *peers = (resolve_end(engine, PeerSelector(f"shop/{each}"), cluster) for each in ("web", "db", "other"))
        peers += (end_of_name(engine, each) for each in ("a.example.com", "a.org"))
        lookup = StateLookup(engine.map_state(web.peer.identity))
        for peer, number in product(peers, (80, 81)):
            side = evaluator.evaluate_side(web, peer, Packet(6, number), egress=True)
            entry = lookup.decide(peer.peer.identity, egress=True, protocol=6, port=number, names=peer.names)
            found, wanted = (
                (side.allowed, side.audited, bool(side.proxied)),
                (entry.allowed, entry.audited, bool(entry.layer7)),
            )
            assert found == wanted, (seed, peer.name, number, json.dumps(policies))

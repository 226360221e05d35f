"""Tests the cluster descriptions for offline policy simulation: name lookup and validation."""

import json

import pytest

from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.model.policy.simulate.cases import run_cases
from cilia.model.policy.simulate.cluster import DescribedCluster, build_cluster
from cilia.model.policy.simulate.description import BadDescription, read_description
from cilia.model.policy.simulate.verdicts import evaluate_all

POLICY = {
    "apiVersion": "cilium.io/v2",
    "kind": "CiliumNetworkPolicy",
    "metadata": {"name": "db", "namespace": "shop"},
    "spec": {
        "endpointSelector": {"matchLabels": {"app": "db"}},
        "ingress": [
            {"fromCIDR": ["192.0.2.0/24", "192.0.2.128/25"]},
            {"fromNodes": [{"matchLabels": {"zone": "a"}}], "toPorts": [{"ports": [{"port": "sql"}]}]},
        ],
    },
}
PODS: list[dict[str, object]] = [
    {"namespace": "shop", "name": "db-1", "labels": {"app": "db"}, "ports": [{"name": "sql", "port": 5432}]},
    {"namespace": "shop", "name": "db-2", "labels": {"app": "db"}, "ports": [{"name": "sql", "port": 5433}]},
    {"name": "lone", "labels": {"app": "web"}},
]
NODES = [{"name": "near", "labels": {"zone": "a"}}, {"name": "bare"}]


def cluster(**more: object) -> DescribedCluster:
    description = {"pods": PODS, "nodes": NODES, "policies": [POLICY], **more}
    return build_cluster(read_description(json.dumps(description), "cluster.json"), source="cluster.json")


def test_simulated_pods_with_the_same_labels_and_named_ports_share_an_identity() -> None:
    found = cluster(pods=[*PODS, {**PODS[0], "name": "db-3"}])
    one, two, three, lone = (found.find(name) for name in ("shop/db-1", "shop/db-2", "shop/db-3", "lone"))
    assert one.identity == three.identity
    assert len({one.identity, two.identity, lone.identity}) == 3
    assert (one.number("sql", 6), two.number("sql", 6), lone.number("sql", 6)) == (5432, 5433, None)
    assert one.number("80", 6) == 80


def test_policy_simulator_keeps_explicit_identity_id() -> None:
    found = cluster(identities=[{"id": 260, "labels": ["k8s:app=x"], "ports": [{"name": "http", "port": 80}]}])
    assert (found.find("260").identity, found.find("260").number("http", 6)) == (260, 80)


def test_simulated_node_gets_label_based_or_remote_node_identity() -> None:
    found = cluster()
    assert found.find("bare").identity == Identity(Reserved.REMOTE_NODE)
    assert found.find("near").identity >= 2 << 24


def test_policy_simulator_gives_ip_identity_of_longest_matching_cidr() -> None:
    found = cluster()
    narrow, broad, world = (found.find(text) for text in ("192.0.2.200", "192.0.2.1", "198.51.100.1"))
    assert len({narrow.identity, broad.identity, world.identity}) == 3
    assert world.identity == Identity(Reserved.WORLD)
    assert cluster(dual_stack=True).find("198.51.100.1").identity == Identity(Reserved.WORLD_IPV4)
    assert cluster(dual_stack=True).find("2001:db8::1").identity == Identity(Reserved.WORLD_IPV6)


def test_policy_simulator_evaluates_flow_on_each_side_that_has_endpoint() -> None:
    found = cluster()
    inside, outside = found.find("shop/db-1"), found.find("192.0.2.1")
    verdict = found.evaluate(outside, inside, protocol=6, port=80)
    assert (verdict.egress, verdict.allowed) == (None, True)
    assert not found.evaluate(found.find("lone"), inside, protocol=6, port=80).allowed
    near, other = found.find("near"), found.find("shop/db-2")
    assert [found.evaluate(near, inside, protocol=6, port=port).allowed for port in (5432, 5433)] == [True, False]
    assert [found.evaluate(near, other, protocol=6, port=port).allowed for port in (5432, 5433)] == [False, True]


@pytest.mark.parametrize("mode", ["always", "never"])
def test_policy_simulator_applies_enforcement_mode_from_cluster_file(mode: str) -> None:
    found = cluster(mode=mode)
    verdict = found.evaluate(found.find("lone"), found.find("shop/db-1"), protocol=6, port=80)
    assert verdict.allowed is (mode == "never")


def test_policy_simulator_loads_policies_from_separate_files() -> None:
    description = read_description(json.dumps({"pods": PODS}), "cluster.json")
    assert build_cluster(description).policies == {}
    beside = build_cluster(description, more_policies=json.dumps(POLICY))
    assert list(beside.policies) == ["CiliumNetworkPolicy/shop/db"]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"pods": [{"name": "a"}, {"name": "a"}]}, "cluster.json: the pod default/a is defined twice"),
        ({"pods": [{"name": "a", "addresses": ["10.0.0.300"]}]}, "10.0.0.300"),
        ({"entities": ["moon"]}, "'moon': is not a pod, identity, entity or address"),
        ({"identities": [{"id": 1, "labels": [";"]}]}, "label ';'"),
    ],
)
def test_inconsistent_simulated_cluster_file_is_rejected(change: dict[str, object], message: str) -> None:
    with pytest.raises(BadDescription, match=message):
        cluster(**change)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{", "cluster.json: "),
        ("a: [", "cluster.json: "),
        ('{"pod": []}', "unknown field `pod`"),
        ('{"pods": [{"labels": {}}]}', "missing required field `name`"),
        ('{"mode": "sometimes"}', "sometimes"),
        ('{"pods": [{"name": "a", "ports": [{"name": "x", "port": 1, "protocol": "ICMP"}]}]}', "ICMP"),
        ("- a", "Expected `object`, got `array`"),
    ],
)
def test_malformed_simulated_cluster_file_is_rejected(text: str, message: str) -> None:
    with pytest.raises(BadDescription, match=message.replace("[", r"\[")):
        read_description(text, "cluster.json")


def test_policy_simulator_evaluates_all_peer_pairs_on_every_port() -> None:
    found = cluster(entities=["host"], addresses=["192.0.2.1"])
    rows = list(evaluate_all(found, ["80/TCP", "sql/TCP"]))
    count = len(found.parties)
    assert len(rows) == 2 * count * (count - 1)
    assert all(row.source != row.destination for row in rows)
    unnamed = [row for row in rows if row.port == "sql"]
    assert {row.allowed for row in unnamed} == {None}
    assert {row.destination for row in unnamed} == found.parties.keys() - {"shop/db-1", "shop/db-2"}


def test_policy_test_cases_with_wildcards_report_rule_coverage() -> None:
    case = {"sources": ["192.0.2.1"], "destinations": ["shop/db-*"], "ports": ["80/TCP"], "expect": "allowed"}
    results = run_cases(cluster(cases=[case]))
    assert (results.flows, results.broken, results.coverage_percent) == (2, (), 50.0)
    assert [rule.rule for rule in results.missed] == ["spec.ingress[1]"]
    (broken,) = run_cases(cluster(cases=[{**case, "sources": ["lone"], "destinations": ["shop/db-1"]}])).broken
    assert (broken.case, broken.expected, broken.explained is not None) == ("case 1", "allowed", True)
    with pytest.raises(BadDescription, match="matches no pod"):
        run_cases(cluster(cases=[{**case, "destinations": ["moon/*"]}]))


def test_simulated_pod_identities_start_at_256() -> None:
    assert min(cluster().pods[name] for name in ("shop/db-1", "default/lone")) >= Identity(256)

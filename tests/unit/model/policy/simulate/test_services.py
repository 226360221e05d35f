"""Tests that policy maps and explanations agree on the backends that ``toServices`` selects."""

import json

import pytest

from cilia.client.explanations import describe_explanation
from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector
from cilia.model.policy.explain.explanation import explain_flow
from cilia.model.policy.simulate.cluster import DescribedCluster, build_cluster
from cilia.model.policy.simulate.description import read_description
from tests.unit.model.policy.services import (
    ANYBODY,
    Json,
    by_labels,
    by_name,
    of_clients,
)

PODS = ("x/client", "x/db1", "x/db2", "y/db")
PEERS = {*PODS[1:], "192.0.2.1", "192.0.2.2", "2001:db8::1"}
SERVICES = [
    {"name": "db", "namespace": "x", "selector": {"app": "db"}, "labels": {"tier": "data"}},
    {"name": "db", "namespace": "y", "selector": {"app": "db"}, "labels": {"tier": "data"}},
    {"name": "outside", "namespace": "x", "backends": ["192.0.2.1", "2001:DB8::1"]},
    {"name": "mixed", "namespace": "y", "selector": {"app": "db"}, "backends": ["192.0.2.2"]},
    {"name": "both", "namespace": "x", "backends": ["10.0.0.1", "10.0.0.2"]},
    {"name": "one", "namespace": "x", "backends": ["10.0.0.1"]},
    {"name": "empty", "namespace": "x"},
]


def cluster_with(policy: Json) -> DescribedCluster:
    pods = [
        {
            "namespace": pod[0],
            "name": pod[2:],
            "labels": {"app": pod[2:].rstrip("12")},
            "addresses": [f"10.0.0.{at}"],
            "ports": [{"name": "sql", "port": 80}],
        }
        for at, pod in enumerate(PODS)
    ]
    text = json.dumps({"pods": pods, "services": SERVICES, "policies": [policy], "dual_stack": True})
    return build_cluster(read_description(text, "test"))


def explain(cluster: DescribedCluster, peer: str, port: int = 80) -> Explained:
    return explain_flow(cluster.engine, ExplainFlow(PeerSelector("x/client"), PeerSelector(peer), str(port)), cluster)


def reached(policy: Json, port: int = 80) -> set[str]:
    cluster = cluster_with(policy)
    client = cluster.find("x/client")
    found = {peer for peer in PEERS if cluster.evaluate(client, cluster.find(peer), protocol=6, port=port).allowed}
    assert found == {peer for peer in PEERS if explain(cluster, peer, port).allowed}
    return found


@pytest.mark.parametrize(
    ("rules", "meant"),
    [
        (by_name("db"), {"x/db1", "x/db2"}),
        (by_name("db", "y"), {"y/db"}),
        (by_name("db", ""), {"x/db1", "x/db2", "y/db"}),
        (by_name("outside"), {"192.0.2.1", "2001:db8::1"}),
        (by_name("mixed", "y"), {"y/db", "192.0.2.2"}),
        (by_name("both"), {"x/db1", "x/db2"}),
        (by_name("empty"), set()),
        (by_name("missing"), set()),
        (by_name("missing", toPorts=[{"ports": [{"port": "80"}]}]), set()),
        (by_labels("y", tier="data"), {"y/db"}),
        (by_labels("", **{"k8s:tier": "data"}), {"x/db1", "x/db2", "y/db"}),
        (by_labels("y"), {"y/db", "192.0.2.2"}),
        (by_labels("x", app="db"), set()),
        ([{"toServices": []}], set()),
    ],
)
def test_toservices_rule_matches_only_backends_of_that_service(rules: list[Json], meant: set[str]) -> None:
    assert reached(of_clients(rules)) == meant
    assert reached(of_clients(ANYBODY, rules)) == PEERS - meant


def test_toservices_with_one_pod_of_identity_can_deny_but_not_allow_that_identity() -> None:
    assert reached(of_clients(by_name("one"))) == set()
    assert reached(of_clients(ANYBODY, by_name("one"))) == PEERS - {"x/db1", "x/db2"}


@pytest.mark.parametrize("port", ["80", "sql"])
def test_toservices_rule_ports_refer_to_backend_ports(port: str) -> None:
    policy = of_clients(by_name(toPorts=[{"ports": [{"port": port}]}]))
    assert (reached(policy, 80), reached(policy, 81)) == ({"x/db1", "x/db2"}, set())


def test_policy_explain_names_services_that_have_peer_as_backend() -> None:
    cluster = cluster_with(of_clients(by_labels("x"), by_name("mixed", "y")))
    assert "  as a backend of x/both, x/db" in describe_explanation(explain(cluster, "x/db1"))
    assert explain(cluster, "192.0.2.2").egress.services == ("y/mixed",)


@pytest.mark.parametrize(
    ("rules", "wanted"),
    [(by_name("typo"), "x/typo (there is none)"), (by_labels("y", tier="data"), "y/* with tier=data")],
)
def test_policy_explain_names_service_of_almost_matching_toservices_rule(rules: list[Json], wanted: str) -> None:
    (near,) = explain(cluster_with(of_clients(rules)), "x/db1").egress.nearest
    assert [each.wanted for each in near.mismatches] == [f"a backend of {wanted}"]

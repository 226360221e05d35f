"""Explanations and test cases with DNS names."""

from itertools import combinations, product
from typing import Any

import msgspec
import pytest

from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector
from cilia.manifests.errors import PolicyError
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.explain.explanation import explain_flow
from cilia.model.policy.simulate.cases import run_cases
from cilia.model.policy.simulate.cluster import DescribedCluster, build_cluster
from cilia.model.policy.simulate.description import Description
from cilia.model.policy.simulate.verdicts import evaluate_all
from tests.unit.model.policy.observed.record import Json, policy

API = "api.example.test"
SERVER = "kube-system/coredns"
TO_SERVER = {"toEndpoints": [{"matchLabels": {"k8s:io.kubernetes.pod.namespace": "kube-system", "app": "coredns"}}]}
PLAIN_DNS = TO_SERVER | {"toPorts": [{"ports": [{"port": "53"}]}]}
TO_API = {"toFQDNs": [{"matchName": API}], "toPorts": [{"ports": [{"port": "443", "protocol": "TCP"}]}]}
TO_DB = {"toEndpoints": [{"matchLabels": {"app": "db"}}]}


def dns_rule(pattern: str, server: Json = TO_SERVER) -> Json:
    return server | {"toPorts": [{"ports": [{"port": "53"}], "rules": {"dns": [{"matchPattern": pattern}]}}]}


def egress(*rules: Json, **more: Json) -> Json:
    return policy("web", {"endpointSelector": {"matchLabels": {"app": "web"}}, "egress": list(rules), **more})


def cluster_with(document: Json, more_policies: str = "", **fields: Json) -> DescribedCluster:
    places = (("shop", "web"), ("shop", "db"), ("shop", "db.v2"), ("kube-system", "coredns"))
    pods = [{"namespace": namespace, "name": name, "labels": {"app": name}} for namespace, name in places]
    description = msgspec.convert({"pods": pods, "policies": [document], **fields}, Description)
    return build_cluster(description, more_policies=more_policies)


def ask(cluster: DescribedCluster, destination: str, port: str = "443", **more: Any) -> Explained:
    request = ExplainFlow(PeerSelector("shop/web"), PeerSelector(destination, namespace="shop"), port, **more)
    return explain_flow(cluster.engine, request, cluster)


def test_policy_explain_agrees_with_policy_map_for_all_fqdn_rule_combinations() -> None:
    rules = (TO_API, {"toFQDNs": [{"matchPattern": "**.test"}]}, dns_rule(API), dns_rule("*.test"), PLAIN_DNS, TO_DB)
    for chosen in (each for size in range(1, 5) for each in combinations(rules, size)):
        cluster = cluster_with(egress(*chosen))
        state, server = StateLookup(cluster.engine.map_state(cluster.pods["shop/web"])), cluster.pods[SERVER]
        for name, port in product((API, "b.test", "c.invalid"), (80, 443)):
            may_ask = state.decide_query(server, protocol=17, port=53, name=name).allowed
            names = [name] if may_ask and state.has_dns_rule(server, protocol=17, port=53) else []
            verdict = state.decide(cluster.find("world").identity, egress=True, protocol=6, port=port, names=names)
            assert ask(cluster, SERVER, "53/UDP", query=name).allowed == may_ask, (chosen, name)
            assert ask(cluster, name, str(port)).allowed == verdict.allowed, (chosen, name, port)


@pytest.mark.parametrize("rules", [[PLAIN_DNS], [dns_rule("other.test")], []])
def test_policy_explain_suggests_adding_missing_dns_rule(rules: list[Json]) -> None:
    side = ask(cluster_with(egress(TO_API, *rules)), "API.example.test.").egress
    assert not side.allowed
    assert "shop/web has no DNS rule" in side.notes[0]
    assert side.nearest[0].mismatches[0].wanted == f"a DNS rule that allows {API}"
    assert ("app: coredns" in side.suggestion) == bool(rules) != ("trusts every server" in side.notes[-1])
    repaired = cluster_with(egress(TO_API, *rules), side.suggestion)
    assert ask(repaired, API).allowed
    assert ask(repaired, SERVER, "53/TCP", query=API).allowed


def test_suggested_policy_for_denied_dns_query_allows_only_that_name() -> None:
    document = egress(dns_rule(API))
    repaired = cluster_with(document, ask(cluster_with(document), SERVER, "53/UDP", query="b.test").egress.suggestion)
    assert ask(repaired, SERVER, "53/UDP", query="b.test").allowed
    assert not ask(repaired, SERVER, "53/UDP", query="c.test").allowed


@pytest.mark.parametrize(("name", "note"), [("alias.test", "CNAME"), (f"{API}.shop.svc.cluster.local", "autopath")])
def test_fqdn_rule_matches_only_queried_name(name: str, note: str) -> None:
    side = ask(cluster_with(egress(TO_API, dns_rule("*"))), name).egress
    assert not side.allowed
    assert note in side.notes[0]
    assert f"matchName: {name}" in side.suggestion


def test_fqdn_rule_allows_neither_denied_cidr_nor_pod() -> None:
    cluster = cluster_with(egress(TO_API, dns_rule("*"), egressDeny=[{"toCIDR": ["192.0.2.0/24"]}]))
    assert ask(cluster, "198.51.100.7", names=(API,)).allowed
    assert not ask(cluster, "192.0.2.7", names=(API,)).allowed
    assert not ask(cluster, "shop/db", names=(API,)).allowed
    assert "spec.egressDeny[0] depends on it" in ask(cluster, API).egress.notes[0]


def test_policy_explain_does_not_treat_dotted_pod_name_as_dns_name() -> None:
    assert ask(cluster_with(egress(TO_API)), "db.v2").destination == "shop/db.v2"


@pytest.mark.parametrize(
    ("destination", "more", "message"),
    [
        ("192.0.2.256", {}, "is not a pod"),
        ("*.example.test", {}, "is not a pod"),
        ("db.shop.svc.cluster.local", {}, "service/shop/db"),
        (SERVER, {"query": "a..b"}, "query 'a..b': is not a DNS name"),
        (SERVER, {"query": API, "port": "8/ICMP"}, "needs a UDP or TCP port"),
        ("192.0.2.7", {"names": ("a b",)}, "fqdn 'a b'"),
    ],
)
def test_policy_explain_rejects_invalid_dns_names(destination: str, more: Json, message: str) -> None:
    with pytest.raises(PolicyError, match=message):
        ask(cluster_with(egress(TO_API)), destination, **more)


def test_policy_test_cases_and_verdicts_support_fqdns_and_dns_queries() -> None:
    case = {"sources": ["shop/web"], "ports": ["443/TCP"], "expect": "allowed"}
    cases = [
        case | {"destinations": [API]},
        case | {"destinations": ["192.0.2.7"], "fqdns": [API]},
        case | {"destinations": [SERVER], "ports": ["53/UDP"], "queries": [API, "b.test"]},
    ]
    cluster = cluster_with(egress(TO_API, dns_rule(API)), cases=cases, fqdns=[API, "b.test"])
    results = run_cases(cluster)
    assert [each.explained and each.explained.query for each in results.broken] == ["b.test"]
    assert (results.flows, len(results.rules), results.missed) == (4, 2, ())
    assert [row.destination for row in evaluate_all(cluster, ["443"]) if row.source == "shop/web" and row.allowed] == [
        API
    ]

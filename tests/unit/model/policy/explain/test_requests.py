"""Explanations and test cases with HTTP requests and server names."""

from functools import partial
from random import Random

import msgspec
import pytest

from cilia.client.explanations import describe_explanation
from cilia.contracts.explanations import ExplainFlow, PeerSelector
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.layer7 import Unmatched
from cilia.manifests.errors import PolicyError
from cilia.model.http.matching import Request, match_request
from cilia.model.policy.engine.events import ModeSet
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.explain.explanation import explain_flow
from cilia.model.policy.simulate.cases import run_cases
from cilia.model.policy.simulate.cluster import build_cluster
from cilia.model.policy.simulate.description import Description
from cilia.model.policy.simulate.verdicts import evaluate_all
from services.hubble.web.api import direction_verdict
from tests.unit.model.policy.explain.test_names import API, dns_rule, egress
from tests.unit.model.policy.observed.record import ingress, policy, run, write

PODS = [{"namespace": "shop", "name": name, "labels": {"app": name}} for name in ("web", "db")]
SECRET = {"secret": {"name": "key"}}
TOKEN = {"name": "X-Token", **SECRET}
ORDERS = {"method": "POST", "path": "/orders", "host": "db", "headers": ["X-Tenant: a"]}
ORDER = {"method": "POST", "path": "/orders", "host": "db", "headers": (("x-tenant", "a"),)}
CASE = {"sources": ["shop/web"], "destinations": ["shop/db"], "ports": ["80"], "expect": "allowed"}


def port(*http, **fields):
    rules = {"rules": {"http": list(http)}} if http else {}
    return {"toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}], **rules, **fields}]}


def into_db(*rules):
    return policy("db", ingress("db", *rules))


def cluster_with(*policies, more="", **fields):
    description = msgspec.convert({"pods": PODS, "policies": policies, **fields}, Description)
    return build_cluster(description, more_policies=more)


def ask(cluster, source="shop/web", destination="shop/db", number="80", **request):
    flow = ExplainFlow(PeerSelector(source), PeerSelector(destination), number, request=HttpRequest(**request))
    return explain_flow(cluster.engine, flow, cluster)


def random_policy(random, name, direction):
    subject, word = ("db", "from") if direction == "ingress" else ("web", "to")
    peers = [{}, {f"{word}Endpoints": [{}]}, {f"{word}Entities": ["world", "host"]}]
    spec = {
        "endpointSelector": {"matchLabels": {"app": subject}},
        "enableDefaultDeny": {direction: random.random() < 0.6},
    }
    if random.random() < 0.15:
        spec[f"{direction}Deny"] = [random.choice(peers) | port()]
    else:
        rule = random.choice([port(), port({"path": "/a"}), port({"path": "/b"}), port(serverNames=[API])])
        if direction == "egress" and random.random() < 0.3:
            spec[direction] = [rule | {"toFQDNs": [{"matchName": API}]}, dns_rule("*", {})]
        else:
            required = {"authentication": {"mode": "required"}} if random.random() < 0.1 else {}
            spec[direction] = [random.choice(peers) | rule | required]
    return policy(name, spec, **({"cilia.io/audit": "true"} if random.random() < 0.25 else {}))


@pytest.mark.parametrize("direction", ["ingress", "egress"])
def test_policy_explain_agrees_with_policy_map_on_random_l7_rules(direction):
    for seed in (*range(60), 265, 531):  # the last two combine authentication with audit and names
        random = Random(seed)
        policies = [random_policy(random, name, direction) for name in "abc"[: random.randint(1, 3)]]
        cluster = cluster_with(*policies)
        cluster.engine.apply([ModeSet(Mode.DEFAULT, audit=seed % 5 == 0)])
        for ends in (("shop/web", "shop/db"), ("host", "shop/db"), ("world", "shop/db"), ("shop/web", API)):
            verdict = getattr(cluster.evaluate(*map(cluster.find_destination, ends), protocol=6, port=80), direction)
            if verdict is None:
                continue
            side, layer7 = getattr(ask(cluster, *ends), direction), verdict.layer7
            assert (side.allowed, side.is_proxied) == (verdict.allowed, bool(layer7)), (seed, ends, policies)
            for request in ({"path": "/a"}, {"path": "/c"}, {"path": "/a%2f"}, {"server_name": API}) if layer7 else ():
                match = match_request(layer7, Request(**request))
                passes = bool(match.rule) or not (match.is_refused or layer7.unmatched is Unmatched.DENY)
                assert getattr(ask(cluster, *ends, **request), direction).allowed == passes, (seed, ends, request)


def test_policy_explain_shows_connection_as_proxied_with_its_l7_rules():
    cluster, clause = cluster_with(into_db(port(ORDERS))), "method POST, path /orders, host db, header X-Tenant: a"
    first, *lines = describe_explanation(ask(cluster))
    assert first.endswith("ALLOWED, subject to HTTP or TLS rules")
    assert clause in "".join(lines)
    assert clause in "".join(direction_verdict(ask(cluster).ingress).notes)
    assert next(evaluate_all(cluster, ["80"])).ingress.verdict == "proxied"


@pytest.mark.parametrize(
    ("change", "kind"),
    [
        ({"method": "PUT"}, "method"),
        ({"path": "/orders?x=1"}, "path"),
        ({"path": "/x/../a+(b).c"}, "path"),
        ({"host": "db:80"}, "host"),
        ({"headers": (("X-Tenant", "marker"),)}, "header"),
    ],
)
def test_suggested_policy_for_denied_http_request_allows_only_that_request(change, kind):
    policies = egress(port({"path": "/other"}, ORDERS)), into_db(port(ORDERS))
    assert ask(cluster_with(*policies), **ORDER).allowed
    found = ask(cluster_with(*policies), **ORDER | change)
    assert "marker" not in repr(found)
    for side in (found.egress, found.ingress):
        assert (side.allowed, [each.kind for each in side.nearest[0].mismatches]) == (False, [kind])
    repaired = cluster_with(*policies, more=f"{found.egress.suggestion}---\n{found.ingress.suggestion}")
    assert ask(repaired, **ORDER | change).allowed
    assert not ask(repaired, **ORDER | change | {"path": "/admin"}).allowed


def test_suggested_policy_keeps_tls_termination_of_existing_rule():
    rule = port({"path": "/a"}, serverNames=[API], terminatingTLS=SECRET, originatingTLS=SECRET)
    rules = egress(rule | {"toFQDNs": [{"matchName": API}]}, dns_rule("*", {}))
    request = {"destination": API, "server_name": API}
    assert "HTTP rules limit" in ask(cluster_with(rules), **request).egress.notes[0]
    repaired = cluster_with(rules, more=ask(cluster_with(rules), path="/b", **request).egress.suggestion)
    assert [ask(repaired, path=path, **request).allowed for path in ("/a", "/b", "/c")] == [True, True, False]


def test_policy_explain_suggests_policy_that_allows_denied_tls_server_name():
    rules = egress(port(serverNames=["*.a.test"]))
    side = ask(cluster_with(rules), server_name="B.test.").egress
    assert [(each.wanted, each.found) for each in side.nearest[0].mismatches] == [("*.a.test", "b.test")]
    assert ask(cluster_with(rules, more=side.suggestion), server_name="b.test").allowed


def test_policy_explain_verdict_is_conditional_only_if_it_depends_on_secret():
    cluster, headers = cluster_with(into_db(port({"headerMatches": [TOKEN]}, {"path": "/open"}))), (("X-Token", "1"),)
    assert not ask(cluster, path="/").allowed
    assert "ALLOWED if the header X-Token equals the secret shop/key" in next(
        describe_explanation(ask(cluster, headers=headers))
    )
    assert not ask(cluster, path="/open", headers=headers).assumption


def test_ingress_policy_evaluates_http_request_as_modified_by_egress_policy():
    adding = egress(port({"headerMatches": [TOKEN | {"mismatch": "REPLACE"}]}, terminatingTLS=SECRET))
    found = ask(cluster_with(adding, into_db(port({"headerMatches": [TOKEN]}))), path="/", server_name=API)
    assert (found.allowed, found.assumption) == (True, "")


def test_l4_allow_is_reported_as_overriding_http_rules():
    side = ask(cluster_with(into_db(port(ORDERS), port())), path="/admin").ingress
    assert (side.allowed, side.is_proxied) == (True, True)
    assert "spec.ingress[1] allows the whole port" in side.notes[0]


def test_egress_tls_and_header_actions_apply_despite_l4_allow():
    one, two = ({"headerMatches": [{"name": name, "value": "1", "mismatch": "ADD"}]} for name in "AB")
    rules = egress(port(), port(one), port(two), port({"path": "/other"}, originatingTLS=SECRET))
    demanding = into_db(port({"headers": ["A: 1", "B: 1"]}, terminatingTLS=SECRET))
    assert ask(cluster_with(rules, demanding), path="/").allowed


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"method": "get"}, "method 'get'"),
        ({"method": "GET."}, "method 'GET.'"),
        ({"path": "orders"}, "path 'orders'"),
        ({"host": "http://db"}, "host 'http://db'"),
        ({"host": "a", "headers": ["Host: b"]}, "only one host"),
        ({"headers": ["X-Tenant"]}, "header 'X-Tenant'"),
        ({"server_name": "*.test"}, "server name"),
        ({"path": "/", "ports": ["80/UDP"]}, "need a TCP port"),
        ({"path": "/", "queries": [API]}, "cannot be combined"),
    ],
)
def test_invalid_http_request_error_names_its_policy_test_case(fields, message):
    with pytest.raises(PolicyError, match=f"case 1: .*{message}"):
        run_cases(cluster_with(cases=[CASE | fields]))


def test_policy_test_cases_accept_http_headers_in_every_syntax():
    forms = ({"X-Tenant": "a"}, ["X-Tenant: a"], [{"X-Tenant": "a"}], [])
    results = run_cases(
        cluster_with(into_db(port(ORDERS)), cases=[*(CASE | ORDERS | {"headers": each} for each in forms), CASE])
    )
    assert [each.case for each in results.broken] == ["case 4"]
    assert results.notes[0].startswith("case 5 tests only a connection")


def test_policy_explain_command_gives_verdict_for_http_request(tmp_path):
    file = write(tmp_path / "cluster.json", {"pods": PODS, "policies": [into_db(port(ORDERS))]})
    request = ("--method", "POST", "--path", "//orders", "--host", "db", "--header", "X-Tenant: a")
    done = run("explain", "-f", file, "shop/web", "shop/db", "80", *request, "--expect", "allowed")
    assert (done.returncode, "normalised to /orders" in done.stdout) == (0, True)


@pytest.mark.parametrize("normalises", [True, False])
def test_policy_explain_honors_http_normalize_path_setting(monkeypatch, normalises):
    monkeypatch.setattr("cilia.model.policy.simulate.cluster.Options", partial(Options, http_normalize_path=normalises))
    cluster = cluster_with(into_db(port({"path": "/queues/%2F/q"}, {"path": "/a/b"})))
    assert [ask(cluster, path=each).allowed for each in ("/a//b", "/queues/%2F/q")] == [normalises, not normalises]


def test_escaped_slash_in_url_is_denied_only_in_direction_with_http_path_rules():
    for http, allowed in ({}, True), ({"path": "/.*"}, False):
        assert ask(cluster_with(egress(port(http)), into_db(port({}))), path="/a%2Fb").allowed == allowed

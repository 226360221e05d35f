"""Recorded requests: their verdicts, the use of rules, and generated policies."""

import json

import pytest

from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.comparison import compare
from cilia.model.policy.observed.record import BadFlows, read_flows
from cilia.model.policy.observed.shadow import ShadowEvaluator
from cilia.model.policy.observed.usage import count_rule_usage
from tests.unit.model.policy.explain.test_names import API
from tests.unit.model.policy.explain.test_requests import SECRET, into_db, port
from tests.unit.model.policy.observed.record import DB, WEB, flow, outside, run, write, write_flows
from tests.unit.model.policy.observed.test_names import FLOWS, judge, observe, propose

CONNECTION = flow(WEB, DB, "80/TCP")
ANY, WITH_HEADER = port({}), port({"headers": ["X-A"]})


def request(path, verdict="allowed", source=WEB, **more):
    return flow(source, DB, "80/TCP", verdict, request={"method": "GET", "path": path, **more})


def hello(name):
    return CONNECTION | {"request": {"server_name": name, "is_tls": True}}


@pytest.mark.parametrize(
    ("flows", "before", "after", "expected"),
    [
        ([request("/a"), request("/b")], ANY, port({"path": "/a.*"}), ["denied GET /b"]),
        ([request("/b", "denied")], port({"path": "/a"}), ANY, ["allowed GET /b"]),
        ([], port(), ANY, ["not recorded"]),
        ([], ANY, ANY, []),
        ([request("/a")], ANY, port({"path": "/a"}), ["no query"]),
        ([request("/a")], port({"path": "/a"}), port({"path": "/a"}, {"path": "/b"}), []),
        ([request("/a")], ANY, port({"path": r"/a\?q=.*"}), ["the query matches"]),
        ([request("/a")], ANY, port({"path": r"/b(\?.*)?"}), ["denied GET /a"]),
        ([request("/a")], ANY, port({"host": "db"}), ["the host"]),
        ([request("/a")], ANY, WITH_HEADER, ["header X-A"]),
        ([request("/a", "denied")], WITH_HEADER, WITH_HEADER, []),
        ([request("/a", "denied")], WITH_HEADER, port({"headers": ["X-A"]}, {"host": "db"}), ["only if"]),
        ([request("/a"), request("/a", "denied")], WITH_HEADER, ANY, ["allowed GET /a"]),
        ([request("/a", "denied"), request("/a")], WITH_HEADER, port({"method": "PUT"}), ["denied GET /a"]),
        ([request("/u/1", path_pattern="/u/[0-9]+")], ANY, port({"path": "/u/1.*"}), ["all these paths"]),
        ([request("/u/1", path_pattern="/u/[0-9]+")], ANY, port({"path": "/u/.*"}), []),
        ([hello(API), hello("b.test")], port(), port(serverNames=[API]), ["denied TLS to b.test"]),
        ([hello("*.example.test")], port(), port(serverNames=[API]), ["too many"]),
        ([hello(API)], port(), port({"path": "/a"}, terminatingTLS=SECRET), ["encrypted"]),
        ([hello(API)], port(), ANY, ["denied TLS"]),
    ],
)
def test_policy_diff_lists_http_requests_with_changed_or_uncertain_verdict(flows, before, after, expected):
    found = compare(observe([CONNECTION, *flows]), judge(into_db(before)), judge(into_db(after)))
    lines = [f"denied {each.request}" for each in found.newly_denied]
    lines += [f"allowed {each.request}" for each in found.newly_allowed]
    lines += [each.uncertainty for each in found.uncertain]
    assert all(part in line for part, line in zip(expected, lines, strict=True)), lines


def test_policy_diff_can_exit_with_failure_on_flow_with_uncertain_verdict(tmp_path):
    flows, new = write_flows(tmp_path / "flows.json", [CONNECTION]), write(tmp_path / "new.json", into_db(ANY))
    done = run("diff", "--flows", flows, "-f", new, "--require-certain")
    assert (done.returncode, "uncertain" in done.stdout) == (1, True)


def test_shadow_mode_policy_is_evaluated_for_each_recorded_http_request():
    document = into_db(port({"path": "/a.*"}))
    document["metadata"]["annotations"] = {"cilia.io/shadow": "true"}
    shadows = ShadowEvaluator({each.key: each.policy for each in parse_policies(json.dumps(document))}, remember=9)
    found = shadows.evaluate_all(read_flows(json.dumps([CONNECTION, request("/a"), request("/b")]), "flows"))
    assert [(each.would_be, bool(each.uncertainty)) for each in found] == [(True, True), (True, False), (False, False)]


def test_policy_usage_report_classifies_http_rules_as_used_unused_or_uncertain():
    def states(*flows):
        uses = count_rule_usage(judge(into_db(port({"path": "/a"}, {"path": "/u/7"}))), observe([CONNECTION, *flows]))
        return ["uncertain" if use.is_uncertain else use.flows for use in uses]

    assert states(request("/a")) == [1, 1, 0]
    assert states() == ["uncertain"] * 3
    assert states(request("/u/1", path_pattern="/u/[0-9]+")) == ["uncertain", 0, "uncertain"]


@pytest.mark.parametrize(
    ("flows", "paths"),
    [
        ([request("/a-b.c+(d)"), request("/admin", "denied")], [r"/a-b\.c\+\(d\)"]),
        ([request("/v1/1/x"), request("/v1/22/x"), request("/v2/3")], ["/v1/[0-9]+/x", "/v2/3"]),
        ([request("/u/1"), request("/u/2"), request("/u/3", "denied")], ["/u/1", "/u/2"]),
        ([request("/u/1"), request("/u/9", path_pattern="/u/[0-9]+")], ["/u/[0-9]+"]),
    ],
)
def test_generated_l7_rules_keep_every_recorded_verdict(flows, paths):
    proposal = propose([CONNECTION, *flows])
    assert proposal.proof.is_exact, proposal.proof
    db, web = (each["spec"] for each in proposal.policies)
    expected = port(*({"method": "GET", "path": path + r"(\?.*)?"} for path in paths))
    assert [rule["toPorts"] for rule in db["ingress"] + web["egress"]] == [expected["toPorts"], port()["toPorts"]]
    found = compare(observe([CONNECTION, *flows]), None, judge(*proposal.policies))
    assert found.newly_allowed == found.newly_denied == found.uncertain == ()


def test_generated_policy_does_not_open_port_without_allowed_http_request():
    assert not propose([CONNECTION, request("/a", "denied")]).policies
    assert not propose([CONNECTION | {"verdict": "denied"}, request("/a")]).policies
    nameless = propose([CONNECTION, hello("")])
    assert (nameless.policies[0]["spec"]["ingress"], nameless.proof.lost[0].request) == ([{}], "TLS")


def test_policy_generation_reports_wildcard_used_for_too_many_http_paths():
    proof = propose([request("/s/a"), request("/s/b", path_pattern="/s/.*")]).proof
    assert (proof.lost, [each.request for each in proof.opened]) == ((), ["GET /s/.*"])


def test_generated_policy_combines_tls_server_name_with_tofqdns():
    proposal = propose([*FLOWS, FLOWS[1] | {"request": hello(API)["request"]}])
    (rule,) = (each for each in proposal.policies[-1]["spec"]["egress"] if "toFQDNs" in each)
    assert (rule["toPorts"][0]["serverNames"], proposal.proof.is_exact) == ([API], True)


def test_many_external_clients_share_one_generated_l7_rule():
    proposal = propose([request(f"/p{each}", source=outside(f"192.0.2.{2 * each}")) for each in range(20)])
    (rule,) = proposal.policies[0]["spec"]["ingress"]
    assert (rule["fromEntities"], len(rule["toPorts"][0]["rules"]["http"])) == (["world"], 20)


@pytest.mark.parametrize("field", ["method", "path", "path_pattern", "server_name"])
def test_invalid_recorded_http_request_is_refused(field):
    with pytest.raises(BadFlows, match=f"flow 0: request.{field}: "):
        observe([request(**{"path": "/", field: "("})])


def test_generated_http_rule_uses_normalized_form_of_unusual_path():
    proposal = propose([request("/bucket/a//b")])
    (http,) = proposal.policies[0]["spec"]["ingress"][0]["toPorts"][0]["rules"]["http"]
    assert (http["path"].startswith("/bucket/a/b"), proposal.proof.lost) == (True, ())

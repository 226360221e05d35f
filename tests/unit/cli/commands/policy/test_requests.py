"""Commands that show HTTP rules and recorded requests of a running cluster."""

import json

from cilia.contracts.agent import EndpointPolicy, PolicyRule
from cilia.contracts.flows import FlowPage
from cilia.model.policy.observed.record import read_flows
from tests.unit.cli.commands.samples import ENDPOINTS
from tests.unit.model.policy.explain.test_requests import cluster_with, into_db, port
from tests.unit.model.policy.observed.test_requests import CONNECTION, hello, request


def test_policy_entry_requiring_authentication_is_not_shown_as_denial(cluster):
    described = cluster_with(into_db(port({"path": "/a"}, {}) | {"authentication": {"mode": "required"}}))
    rules = tuple(PolicyRule(*each) for each in described.engine.map_state(described.pods["shop/db"]).items())
    cluster.tables = {"policies": {}, "endpoints": ENDPOINTS}
    cluster.answers["node.node1.policy-get"] = EndpointPolicy(7, 300, 1, rules)
    rows = cluster.run("policy", "get", "--endpoint", "shop/web").table
    found = {row[-1]: row[1] for row in rows if row[3] == "proxy/TCP"}
    assert found == dict.fromkeys(("path /a", "any request"), "proxy if authenticated")


def test_cli_lists_recorded_http_requests_matching_filter(cluster):
    flows = read_flows(json.dumps([CONNECTION, hello("a.test"), request("/a"), request("/b", "denied")]), "flows")
    cluster.answers["request.recorder.flows"] = FlowPage(tuple(flows))
    assert "shop/db (TLS to a.test)" in cluster.run("flows", "--requests").out
    run = cluster.run("flows", "--http-path", "/b")
    assert ([row[1] for row in run.table[1:]], "--path=/b" in run.err) == (["shop/db (GET /b)"], True)
    assert all(each.with_requests for each in cluster.messages("request.recorder.flows"))

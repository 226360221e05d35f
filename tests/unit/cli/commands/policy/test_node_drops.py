"""``policy explain`` reports the flows that the rules allow, but a node drops."""

import pytest
from msgspec.structs import replace

from cilia.contracts.agent import EndpointState, LocalEndpoints
from cilia.contracts.direction import Direction
from cilia.contracts.explanations import Explained, Side, VerdictReason
from cilia.contracts.services import Backend, BackendKey, Service, ServicePort, ServiceType
from tests.unit.cli.commands.samples import ENDPOINTS, LOCAL

WAITING = {"state": EndpointState.WAITING_FOR_POLICY}
FULL = {"policy_problem": "the map is full"}


def prepare(cluster, source, destination, **web):
    """The rules allow the flow, node1 reports shop/web, and the agent of shop/db is down."""
    sides = (Side(Direction.of(each == source), each, True, VerdictReason.OPEN) for each in (source, destination))
    cluster.answers["request.policy.explain"] = Explained(source, destination, "TCP", 80, True, *sides)
    cluster.answers["node.node1.endpoint-list"] = LocalEndpoints((replace(LOCAL, **web),))
    cluster.tables["endpoints"] = ENDPOINTS


@pytest.mark.parametrize(
    ("web", "peer", "cause", "note"),
    [
        (WAITING | FULL, "world", "lockdown", "locked down on node1: the map is full"),
        (WAITING | {"is_blocked": True}, "shop/db", "labels", "until its labels are corrected"),
        (WAITING, "shop/db", "policy-not-ready", "waiting-for-policy"),
        ({"held_for": ("node2",)}, "shop/db", "peer-not-ready", "the agent of node2"),
        ({"held_for": ("node2",)}, "default/probe", "", ""),
        ({"held_for": ("node2",)}, "node2", "", ""),
        ({"is_held_for_all": True}, "shop/db", "peer-not-ready", "all other nodes"),
        ({"is_held_for_all": True}, "default/probe", "", ""),
        (FULL, "shop/db", "", "enforces an older policy"),
        (WAITING | FULL | {"audit": True}, "shop/db", "", "locked down"),
    ],
)
def test_policy_explain_reports_denial_when_node_drops_flow_that_rules_allow(cluster, web, peer, cause, note):
    for side, ends in (("egress", ("shop/web", peer)), ("ingress", (peer, "shop/web"))):
        prepare(cluster, *ends, **web)
        run = cluster.run("policy", "explain", *ends, "80", "-o", "json", "--expect", "allowed")
        assert (run.code, run.json["allowed"], run.json[side]["blocked_by"]) == (bool(cause), not cause, cause)
        assert note in " ".join(run.json[side]["notes"])


@pytest.mark.parametrize(("is_on", "audited"), [(True, False), (True, True), (False, False)])
def test_policy_explain_says_when_a_denied_client_fails_at_once(cluster, is_on, audited):
    prepare(cluster, "shop/web", "world", gets_deny_response=is_on)
    allowed = cluster.answers["request.policy.explain"]
    egress = replace(allowed.egress, allowed=False, audited=audited, because=VerdictReason.DEFAULT_DENY)
    cluster.answers["request.policy.explain"] = replace(allowed, allowed=False, egress=egress)
    run = cluster.run("policy", "explain", "shop/web", "world", "80")
    assert ("policy_deny_response" in run.out) == (is_on and not audited)


def test_policy_explain_shows_when_node_drops_traffic_to_service_backend(cluster):
    prepare(cluster, "shop/db", "shop/web", held_for=("node2",))
    ports = (ServicePort("http", 6, 80),)
    cluster.tables["services"] = {"shop/web": Service(1, 1, ServiceType.CLUSTER_IP, ports, ("10.96.0.1",))}
    cluster.tables["backends"] = {BackendKey("shop/web", LOCAL.ipv4, (80,)): Backend(1)}
    run = cluster.run("policy", "explain", "shop/db", "10.96.0.1:80")
    assert run.out.startswith("shop/db -> service shop/web: DENIED\n  backend 10.244.0.2:80: denied")
    assert "ingress of shop/web: denied: the rules allow it, but the node drops it (peer-not-ready)" in run.out
    assert "failed to look up whether node2 drops the flow" in run.err


def test_policy_explain_notes_that_a_pod_is_held_for_a_firewalled_node(cluster):
    prepare(cluster, "shop/web", "node2", held_for=("node2",))
    allowed = cluster.answers["request.policy.explain"]
    cluster.answers["request.policy.explain"] = replace(allowed, ingress=replace(allowed.ingress, node="node2"))
    assert "held until the agent of node2" in cluster.run("policy", "explain", "shop/web", "node2", "80").out

"""Tests that a deny rule covers the remote pods whose labels are unknown, and what that costs."""

import pytest

from services.agent.core.policy.peers import distinguished_peers
from tests.unit.model.policy.mesh import B_JOB, B_WEB, DB, OF_B, OF_C, all_of, app, document, meshed, passing, rule

NO_JOB = [rule(app("job", "b"), 80)]


@pytest.mark.parametrize(
    "wide",
    [
        {"ingress": [rule(all_of("b", "c"))]},
        {"ingress": [{"fromEntities": ["all"]}]},
        {"enableDefaultDeny": {"ingress": False}},
    ],
)
def test_deny_by_label_blocks_remote_pods_with_unknown_labels_despite_broad_allow(wide):
    engine = meshed(document(**wide, ingressDeny=NO_JOB))
    assert passing(engine, 80) & (OF_B | OF_C) == {B_WEB} | OF_C
    assert passing(engine, 81) >= OF_B | OF_C
    assert B_WEB in distinguished_peers(engine.map_state(DB).items())


def test_deny_rule_blocks_remote_pods_with_unknown_labels_despite_http_allow():
    allow = rule(all_of("b"), 80)
    allow["toPorts"][0]["rules"] = {"http": [{}]}
    assert passing(meshed(document(ingress=[allow], ingressDeny=[rule(app("job", "b"))]))) == {B_WEB}


def test_named_port_deny_blocks_whole_protocol_for_remote_pods_with_unknown_labels():
    text = document(egress=[rule(all_of("b"), side="to")], egressDeny=[rule(all_of("b"), "admin", side="to")])
    assert passing(meshed(text), egress=True) == {B_WEB, B_JOB}


@pytest.mark.parametrize(
    "denial",
    [rule(app("job")), {"fromEntities": ["world", "cluster"]}, {"fromCIDR": ["10.0.0.0/8"]}, {"fromNodes": [app("x")]}],
)
def test_deny_rule_that_cannot_select_remote_pods_does_not_block_unknown_ones(denial):
    assert passing(meshed(document(ingress=[rule(all_of("b"))], ingressDeny=[denial]))) == OF_B


def test_deny_on_port_that_is_not_allowed_sends_no_extra_remote_pod_ips_to_nodes():
    engine = meshed(document(ingress=[rule(all_of("b"), 443)], ingressDeny=NO_JOB))
    assert distinguished_peers(engine.map_state(DB).items()) == {B_JOB}

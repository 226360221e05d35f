"""Tests that a deny rule covers the remote pods whose labels are unknown, and what that costs."""

import pytest

from services.agent.security.policy.peers import peers_told_apart
from tests.unit.policy.mesh import B_JOB, B_WEB, DB, OF_B, OF_C, all_of, app, document, meshed, passing, rule

NO_JOB = [rule(app("job", "b"), 80)]


@pytest.mark.parametrize(
    "wide",
    [
        {"ingress": [rule(all_of("b", "c"))]},
        {"ingress": [{"fromEntities": ["all"]}]},
        {"enableDefaultDeny": {"ingress": False}},
    ],
)
def test_only_known_pods_pass_a_wide_allow_beside_a_denial_by_label(wide):
    engine = meshed(document(**wide, ingressDeny=NO_JOB))
    assert passing(engine, 80) & (OF_B | OF_C) == {B_WEB} | OF_C
    assert passing(engine, 81) >= OF_B | OF_C
    assert B_WEB in peers_told_apart(engine.map_state(DB).items())


def test_a_denial_covers_unknown_pods_that_an_http_rule_allows():
    allow = rule(all_of("b"), 80)
    allow["toPorts"][0]["rules"] = {"http": [{}]}
    assert passing(meshed(document(ingress=[allow], ingressDeny=[rule(app("job", "b"))]))) == {B_WEB}


def test_a_denied_port_name_closes_its_protocol_to_unknown_pods():
    text = document(egress=[rule(all_of("b"), side="to")], egressDeny=[rule(all_of("b"), "admin", side="to")])
    assert passing(meshed(text), egress=True) == {B_WEB, B_JOB}


@pytest.mark.parametrize(
    "denial",
    [rule(app("job")), {"fromEntities": ["world", "cluster"]}, {"fromCIDR": ["10.0.0.0/8"]}, {"fromNodes": [app("x")]}],
)
def test_a_denial_that_cannot_select_remote_pods_spares_the_unknown_ones(denial):
    assert passing(meshed(document(ingress=[rule(all_of("b"))], ingressDeny=[denial]))) == OF_B


def test_nodes_receive_no_further_pods_if_the_denied_port_is_not_allowed_anyway():
    engine = meshed(document(ingress=[rule(all_of("b"), 443)], ingressDeny=NO_JOB))
    assert peers_told_apart(engine.map_state(DB).items()) == {B_JOB}

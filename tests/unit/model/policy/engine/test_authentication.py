"""Rules with ``authentication``, from their text to map entries, subscriptions and explanations."""

import json
from itertools import product

import pytest

from cilia.client.explanations import describe_explanation
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.manifests.errors import NotEnforced
from cilia.model.policy.engine.events import PolicyRemoved
from cilia.model.policy.engine.verdict import StateLookup, decide
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.explanation import explain
from cilia.model.policy.explain.flow_ends import end_of_identity
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.language import entities
from cilia.model.policy.language.enforcement import AUDIT
from cilia.model.policy.language.parse import CNP, parse_policies
from cilia.model.policy.language.warnings import policy_warnings
from services.agent.core.policy.peers import RESERVED_PODS, distinguished_peers
from tests.unit.model.policy.mesh import (
    A_STRANGER,
    B_JOB,
    B_WEB,
    C_WEB,
    DB,
    WEB,
    A,
    all_of,
    app,
    document,
    meshed,
    passing,
    pod,
    rule,
)

WORLD = Identity(Reserved.WORLD_IPV4)
REQUIRED, DISABLED, FAILS = (
    {"authentication": {"mode": each}} for each in ("required", "disabled", "test-always-fail")
)
ALL = {"fromEntities": ["all"]}
PORT = {"toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}]}]}


def verdict(engine, peer, port=80):
    return decide(engine.map_state(DB), peer, egress=False, protocol=6, port=port)


def explained(engine, peer):
    return explain(
        Evaluator(engine), end_of_identity(engine, peer, "x"), end_of_identity(engine, DB, "db"), Packet(6, 80)
    )


def subscribed(engine):
    return distinguished_peers(engine.map_state(DB).items()) - set(RESERVED_PODS)


@pytest.mark.parametrize("others", [[], [ALL], [rule(all_of("a"), 80)], [rule(app("web"), 81) | FAILS]])
@pytest.mark.parametrize(
    ("peers", "expected"),
    [
        (rule(app("web"), 80), {WEB}),
        (rule(all_of("a"), 80), {WEB, DB}),
        (rule(all_of("a", "b")), {WEB, DB, B_WEB, B_JOB}),
        (PORT, {WEB, DB, B_WEB, B_JOB, C_WEB}),
    ],
)
def test_agents_subscribe_to_ips_of_pods_that_policy_requires_to_authenticate(peers, expected, others):
    engine = meshed(document(ingress=[peers | REQUIRED, *others]))
    assert subscribed(engine) == expected
    lookup = StateLookup(engine.map_state(DB), A.unknown_pod_of)
    for peer in expected:
        found = lookup.decide(peer, egress=False, protocol=6, port=80)
        assert found.is_authenticated
        assert found.entry.deny, "an older agent must not allow it"
    assert DB in engine.apply([pod(A_STRANGER, "web")])
    assert subscribed(engine) == expected | {A_STRANGER}
    engine.apply([PolicyRemoved(f"{CNP}/shop/db")])
    assert not subscribed(engine)


def test_unknown_identity_cannot_bypass_authentication_via_all_pods_rule():
    assert A_STRANGER not in passing(meshed(document(ingress=[rule(all_of("a")), rule(app("web")) | REQUIRED])))


@pytest.mark.parametrize("mode", [{}, DISABLED])
@pytest.mark.parametrize(("strict", "lax"), [(ALL, PORT), (PORT, ALL), (ALL, PORT | {"fromEntities": ["world"]})])
def test_allow_rule_does_not_override_required_authentication(strict, lax, mode):
    engine = meshed(document(ingress=[strict | REQUIRED, lax | mode]))
    assert [verdict(engine, peer).allowed for peer in (WORLD, WEB, Reserved.HOST)] == [False, True, True]
    assert verdict(engine, WORLD, 81).allowed == (lax is ALL)


def test_audit_policy_reports_but_does_not_override_authentication():
    shapes = (ALL, PORT, {"fromEntities": ["world", "cluster"]})
    for required, other, mode in product(shapes, shapes, (REQUIRED, FAILS)):
        audited = json.loads(document(ingress=[other | mode]))
        audited["metadata"] |= {"name": "trial", "annotations": {AUDIT: "true"}}
        engine = meshed(f"{document(ingress=[ALL, required | REQUIRED])}\n---\n{json.dumps(audited)}")
        for peer, expected in ((WORLD, (False, False)), (WEB, (True, mode is FAILS))):
            for found in (verdict(engine, peer), explained(engine, peer).ingress):
                assert (found.allowed, found.audited) == expected


@pytest.mark.parametrize(
    ("mode", "peer", "allowed", "text"),
    [
        (REQUIRED, WEB, True, "only while encryption is on"),
        (REQUIRED, WORLD, False, "only pods and the pod's own node"),
        (FAILS, WEB, False, "authentication mode is test-always-fail"),
    ],
)
def test_policy_explanation_names_authentication_mode(mode, peer, allowed, text):
    found = explained(meshed(document(ingress=[ALL, PORT | mode])), peer)
    assert found.allowed == allowed
    assert text in list(describe_explanation(found))[-1]


@pytest.mark.parametrize("mode", [REQUIRED, FAILS])
def test_tofqdns_rule_with_authentication_is_rejected_or_becomes_deny_for_world(mode):
    text = document(egress=[{"toFQDNs": [{"matchName": "a.example"}]} | mode])
    with pytest.raises(NotEnforced, match=r"egress\[0\].authentication.*toFQDNs"):
        parse_policies(text)
    (parsed,) = parse_policies(text, allow_unenforced=True)
    (stored,) = parsed.policy.specs[0].rules
    assert (stored.deny, stored.peers, stored.fqdns) == (True, entities.WORLD, ())
    assert "denies its peers and all external addresses" in parsed.warnings[0]


def test_policy_with_authentication_mode_disabled_causes_warning():
    (warning,) = policy_warnings(CNP, document(ingress=[ALL | DISABLED]))
    assert warning.startswith("spec.ingress[0].authentication is disabled, which does not exempt")

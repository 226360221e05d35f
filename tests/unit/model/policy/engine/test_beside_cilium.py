"""Beside Cilium, a pod can send before its labels are known, and must not escape a denial."""

import json

import pytest

from cilia.contracts.ids import Identity
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import IdentityPut, IdentityRemoved, PolicyPut
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.selectors import ANY_POD
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import end_of_identity
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.language.parse import parse_policies
from laboratory.cluster_policies import ALL_PODS, cluster_policy
from services.agent.core.policy.peers import distinguished_peers
from tests.unit.model.policy.engine.test_engine import DB, DB_ONLY, OTHER, TCP, WEB, allowed, app, policy
from tests.unit.model.policy.forms import BothForms

ONLY_WEB = {"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "web"}}}}
DENY_WEB = "egressDeny: [{toEndpoints: [{matchLabels: {app: web}}]}]"
OPEN = "enableDefaultDeny: {egress: false}"


def tiered(*rules: tuple[str, object], tier: str = "Admin") -> PolicyPut:
    manifest = cluster_policy(tier.lower(), tier=tier, egress=[{"action": action, "to": [to]} for action, to in rules])
    return PolicyPut(parse_policies(json.dumps(manifest))[0].policy)


def engine_with(*policies: PolicyPut, beside_cilium: bool = True) -> Engine:
    engine = BothForms(Options(beside_cilium=beside_cilium))
    engine.apply([IdentityPut(DB, app("db")), IdentityPut(OTHER, app("other", "y")), *policies])
    return engine


def reaches(engine: Engine, peer: Identity, port: int = 80) -> bool:
    """Return the verdict of db's node, which knows only the pods that it distinguishes."""
    seen = peer if peer in distinguished_peers(engine.map_state(DB).items()) else ANY_POD
    ends = (end_of_identity(engine, each, "") for each in (DB, peer))
    verdict = allowed(engine, DB, seen, port=port, egress=True)
    assert Evaluator(engine).evaluate_side(*ends, Packet(TCP, port), egress=True).allowed is verdict
    return verdict


@pytest.mark.parametrize(
    "policies",
    [
        [policy(f"{DB_ONLY}, {DENY_WEB}, {OPEN}")],
        [policy(f"{DB_ONLY}, {DENY_WEB}, egress: [{{toEntities: [cluster]}}]")],
        [policy(f"{DB_ONLY}, {DENY_WEB}, egress: [{{toEntities: [all]}}]")],
        [policy(f"endpointSelector: {{}}, {DENY_WEB}, {OPEN}", kind="CiliumClusterwideNetworkPolicy")],
        [tiered(("Deny", ONLY_WEB))],
        [tiered(("Deny", ONLY_WEB), ("Accept", ALL_PODS))],
        [tiered(("Deny", ONLY_WEB), tier="Baseline")],
        [tiered(("Pass", ONLY_WEB), ("Accept", ALL_PODS)), tiered(("Deny", ALL_PODS), tier="Baseline")],
    ],
)
def test_unknown_pod_is_denied_until_its_labels_show_that_no_denial_selects_it(policies: list[PolicyPut]) -> None:
    assert reaches(engine_with(*policies, beside_cilium=False), ANY_POD)
    engine = engine_with(*policies)
    assert (reaches(engine, ANY_POD), reaches(engine, OTHER)) == (False, True)
    engine.apply([IdentityPut(WEB, app("web"))])
    assert (reaches(engine, ANY_POD), reaches(engine, OTHER), reaches(engine, WEB)) == (False, True, False)
    engine.apply([IdentityRemoved(WEB), IdentityPut(new := Identity(300), app("new"))])
    assert (reaches(engine, ANY_POD), reaches(engine, new)) == (False, True)


def test_unknown_pod_is_denied_only_in_the_direction_and_on_the_ports_of_the_rule() -> None:
    denial = "[{fromEndpoints: [{matchLabels: {app: web}}], toPorts: [{ports: [{port: '80'}]}]}]"
    engine = engine_with(policy(f"{DB_ONLY}, ingressDeny: {denial}, ingress: [{{fromEntities: [cluster]}}]"))
    assert not allowed(engine, DB, ANY_POD)
    assert allowed(engine, DB, ANY_POD, port=81)
    assert reaches(engine, ANY_POD)


@pytest.mark.parametrize(
    "rules", [f"{DENY_WEB}, egress: [{{toEntities: [world]}}]", f"egressDeny: [{{toEntities: [host]}}], {OPEN}"]
)
def test_denial_that_no_unknown_pod_could_escape_costs_no_entries(rules: str) -> None:
    alone, beside = (engine_with(policy(f"{DB_ONLY}, {rules}"), beside_cilium=each) for each in (False, True))
    assert beside.map_state(DB) == alone.map_state(DB)

"""The entries of HTTP and TLS rules, compared with a model that reads the rules directly."""

from dataclasses import replace
from itertools import product
from random import Random

import pytest

from cilia.contracts.identities import Reserved, is_any_pod
from cilia.contracts.layer7 import HttpRule, Layer7Rule, Unmatched
from cilia.contracts.tables import EVERY_POD, FIRST_PEER_SET
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import EndpointsChanged, ModeSet, PolicyPut
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.engine.peer_hash import hash_peers
from cilia.model.policy.engine.rules import Authentication, NamedPort, Policy, PortRange, Rule, Spec, split_named_ports
from cilia.model.policy.engine.selectors import ContainerPort, make_peer, selects
from cilia.model.policy.engine.verdict import StateLookup
from services.agent.features.proxy.overlaps import ListenerVariants, find_listener_variants
from tests.unit.model.policy.http_rules import http
from tests.unit.model.policy.mesh import (
    A_STRANGER,
    B_JOB,
    B_WEB,
    C_WEB,
    DB,
    PODS,
    WEB,
    A,
    B,
    all_of,
    app,
    document,
    meshed,
)
from tests.unit.model.policy.names import policy

WORLD, HOST = Reserved.WORLD_IPV4, Reserved.HOST
SELECTORS = (app("web"), app("web", "b"), {}, all_of("a"), all_of("a", "b"))
SAMPLE = policy(*({"toEndpoints": [each]} for each in SELECTORS), {"toEntities": ["world", "host"]}).specs[0]
PEERS = [None, None, *(rule.peers for rule in SAMPLE.rules)]
PORTS = [
    *((PortRange(6, *each),) for each in ((80, 80), (81, 81), (80, 83), (64, 127), (0, 65535))),
    tuple(PortRange(6, each, each) for each in range(80, 88)),
    *((NamedPort(6, "web"), PortRange(6, each, each)) for each in (80, 81)),
]
NAMED = {WEB: 80, DB: 82}
ENDPOINTS = [
    EndpointsChanged(pod, frozenset(), ports=frozenset({ContainerPort("web", 6, port)})) for pod, port in NAMED.items()
]
PARTIES = [*((each, ()) for each in (DB, B_WEB, B_JOB, B.unknown_pod, C_WEB, HOST, WORLD)), (WEB, "a"), (WORLD, "a")]


def random_rule(chance: Random, egress: bool) -> Rule:
    kind = chance.choice(("http", "http", "http", "allow", "deny"))
    rule = Rule(egress, kind == "deny", chance.choice(PEERS), chance.choice(PORTS))
    if kind == "http":
        rule = replace(rule, layer7=Layer7Rule(http=(HttpRule(path=f"/{chance.random()}"),)))
        if egress and chance.random() < 0.2:
            return replace(rule, peers=(), fqdns=(chance.choice("ab"),))
    elif chance.random() < 0.2:
        rule = replace(rule, ports=None)
    return replace(rule, authentication=Authentication.REQUIRED) if kind != "deny" and chance.random() < 0.2 else rule


def random_spec(chance: Random, egress: bool) -> Spec:
    rules = tuple(part for _ in range(chance.randint(1, 3)) for part in split_named_ports(random_rule(chance, egress)))
    isolates = chance.random() < 0.4
    return Spec(SAMPLE.subject, rules, isolates, isolates, audit=chance.random() < 0.35)


def applies(rule, peer, names, port):
    if rule.deny and peer.is_unknown:  # it may be b's web pod, with any number for the named port
        peer = replace(peer, labels=make_peer(B_WEB, PODS[2].labels).labels, is_unknown=False)
        rule = replace(rule, ports=None) if rule.egress and rule.is_named else rule
    named = NAMED.get(peer.identity if rule.egress else DB)
    if rule.ports and not any(
        port == named if isinstance(each, NamedPort) else each.first <= port <= each.last for each in rule.ports
    ):
        return False
    if rule.fqdns:
        return peer.identity == WORLD and rule.fqdns[0] in names
    return rule.peers is None or any(selects(each, peer) for each in rule.peers)


def model(specs, found, *, audit, is_from_host, can_authenticate):
    """Return None for a drop, or else whether the flow is audited, and Envoy's rules."""
    isolating = [spec.audit or audit for spec in specs if spec.isolates_egress]
    unmatched = Unmatched.ALLOW if not isolating else Unmatched.AUDIT if all(isolating) else Unmatched.DENY
    rules = {rule.layer7.http for _, rule in found if rule.layer7 and not is_from_host}
    if any(rule.deny and not spec.audit for spec, rule in found):
        return (True, (rules, unmatched) if rules else None) if audit else None
    needs = [spec.audit or audit for spec, rule in found if rule.requires_authentication]
    if not can_authenticate and not all(needs):
        return None
    is_denied, lacks_auth = any(rule.deny for _, rule in found), bool(needs) and not can_authenticate
    if is_from_host or any(not rule.deny and not rule.layer7 for _, rule in found):
        return is_denied or lacks_auth, (rules, Unmatched.ALLOW) if rules else None
    if rules:
        return is_denied or lacks_auth, (rules, unmatched)
    return None if unmatched is Unmatched.DENY else (is_denied or bool(isolating), None)


def check_case(seed: int, egress: bool) -> None:
    chance, engine, state = Random(seed), Engine(Options(cluster="a")), {}
    specs, audit = [random_spec(chance, egress) for _ in range(3)], chance.random() < 0.15
    policies = (PolicyPut(Policy(f"kind/shop/{number}", (spec,))) for number, spec in enumerate(specs))
    events = [*PODS, *ENDPOINTS, *policies, ModeSet(Mode.DEFAULT, audit)]
    chance.shuffle(events)
    for batch in (events[:6], events[6:10], events[10:]):
        if difference := engine.apply(batch).get(DB):
            state = {key: entry for key, entry in (state | difference.rows).items() if entry}
    assert state == engine.map_state(DB), seed
    assert all(key.identity in (0, EVERY_POD) or key.identity >= FIRST_PEER_SET for key in state if key.is_proxied)
    lookup, listeners = StateLookup(state, A.unknown_pod_of), {}
    older = StateLookup({key: entry for key, entry in state.items() if not key.is_proxied}, A.unknown_pod_of)
    twins = find_listener_variants(state)
    is_closed = not audit and any(spec.isolates_egress and not spec.audit for spec in specs)
    for (peer, names), port in product(PARTIES, (80, 81, 82, 85, 100, 443)):
        found = [(spec, rule) for spec in specs for rule in spec.rules if applies(rule, engine.peer(peer), names, port)]
        facts = {"is_from_host": peer == HOST and not egress, "can_authenticate": peer == HOST or is_any_pod(peer)}
        flow = {"egress": egress, "protocol": 6, "port": port, "names": names}
        verdict = lookup.decide(peer, **flow)
        proxied = verdict.layer7 and ({rule.http for rule in verdict.layer7.rules}, verdict.layer7.unmatched)
        actual = (verdict.audited, proxied) if verdict.allowed else None
        assert actual == model(specs, found, audit=audit, **facts), (seed, peer, port)
        plain = older.decide(peer, **flow)
        if is_closed:
            assert plain.allowed == (verdict.allowed and not (proxied and proxied[1] is Unmatched.DENY)), seed
        if proxied:
            peers = frozenset(rule.peers for rule in verdict.layer7.rules)
            assert listeners.setdefault((port, peers), verdict.layer7.rules) == verdict.layer7.rules, seed
            is_open = plain.cookie and not (plain.is_default_deny or plain.is_final)
            key = lookup._proxy_verdict(peer, egress, port, names).key
            assert (ListenerVariants.OPEN if is_open else ListenerVariants.RESTRICTED) in twins[key], seed


@pytest.mark.parametrize("egress", [False, True])
def test_l7_policy_map_entries_match_reference_model_in_any_event_order(egress):
    for seed in range(150):
        check_case(seed, egress)


@pytest.mark.parametrize(("more", "allowed"), [({}, True), ({"authentication": {"mode": "required"}}, False)])
def test_unknown_pod_gets_wildcard_http_rules_unless_that_bypasses_authentication(more, allowed):
    rules = [http(path="/a") | {"fromEndpoints": [all_of("a")]}, http() | {"fromEndpoints": [app("web")]} | more]
    engine = meshed(document(ingress=rules))
    lookup = StateLookup(engine.map_state(DB), rows_of_set=engine.map_state)
    verdict = lookup.decide(A_STRANGER, egress=False, protocol=6, port=80)
    assert verdict.allowed == allowed
    assert not allowed or [rule.http[0].path for rule in verdict.layer7.rules] == ["/a"]
    assert not lookup.decide(WEB, egress=False, protocol=17, port=80).allowed


def test_l7_peer_selector_hash_ignores_order_ports_http_rules_and_backends():
    one, same, other, service = (
        policy(
            http(80) | {"toEndpoints": [{"matchLabels": {"a": "1", "b": "2"}}, app("web")]},
            http(81, path="/") | {"toEndpoints": [app("web"), {"matchLabels": {"b": "2", "a": "1"}}]},
            http(80) | {"toEndpoints": [app("web")]},
            http(80) | {"toServices": [{"k8sService": {"serviceName": "web"}}]},
        )
        .specs[0]
        .rules
    )
    assert hash_peers(one, "") == hash_peers(same, "") != hash_peers(other, "")
    assert hash_peers(service, "") == hash_peers(replace(service, peers=one.peers), "")

"""A pod's egress through gateways: in a mesh, through two gateways, and in recorded flows."""

from dataclasses import replace

import pytest

from cilia.contracts.flows import PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.gateway_labels import GATEWAY_KEY, replica_labels
from cilia.contracts.ids import Identity
from cilia.contracts.labels import CLUSTER, NAMESPACE, Labels
from cilia.model.policy.engine.clusters import remote_labels
from cilia.model.policy.engine.events import IdentityPut, ModeSet
from cilia.model.policy.engine.gateway_egress import Destination, egress_rules, find_access
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.engine.rules import Clusters, Policy
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.observed.comparison import compare
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.flows import ObservedFlow
from cilia.model.policy.observed.shadow import BY_BACKEND, ShadowEvaluator
from cilia.model.policy.observed.usage import count_rule_usage
from tests.unit.model.policy.engine.test_engine import DB, DB_ONLY, TCP, allowed, app, engine_with, policy

EDGE = replica_labels("x/cilium-gateway-edge")
LOCAL, REMOTE, REMOTE_POD = Identity(300), Identity(2 << 16 | 300), Identity(2 << 16 | 301)
OWN_NAMESPACE = "{toEndpoints: [{}]}"
TO_WEB = "{toEndpoints: [{matchLabels: {app: web}}]}"
TO_OTHER = f"{{toEndpoints: [{{matchLabels: {{app: other, {NAMESPACE}: 'y'}}}}]}}"


@pytest.mark.parametrize(
    ("labels", "scope", "expected"),
    [
        (f"{CLUSTER}: there", Clusters.LOCAL, {REMOTE_POD}),
        ("", Clusters.ALL, {LOCAL, REMOTE_POD}),
        ("", Clusters.LOCAL, {LOCAL}),
        (f"{CLUSTER}: there, {GATEWAY_KEY}: cilium-gateway-edge", Clusters.LOCAL, {REMOTE}),
    ],
)
def test_egress_rule_opens_another_clusters_gateway_only_if_it_names_it(
    labels: str, scope: Clusters, expected: set[Identity]
) -> None:
    peers = f"[{{matchLabels: {{{labels}}}}}]"
    rules = policy(f"{DB_ONLY}, egress: [{{toEndpoints: {peers}}}], ingress: [{{fromEndpoints: {peers}}}]")
    engine, other = engine_with(rules, options=Options(cluster="here")), ({*Clusters} - {scope}).pop()
    remote = {REMOTE: EDGE, REMOTE_POD: app("web")}
    engine.apply([IdentityPut(LOCAL, EDGE), *(IdentityPut(at, remote_labels(remote[at], "there")) for at in remote)])
    for each in (other, scope):
        engine.apply([ModeSet(Mode.DEFAULT, peer_clusters=each)])
    assert {each for each in (LOCAL, *remote) if allowed(engine, DB, each, egress=True)} == expected
    assert allowed(engine, DB, REMOTE) == (expected != {LOCAL})


@pytest.mark.parametrize(
    ("rule", "is_allowed"),
    [
        (OWN_NAMESPACE, False),
        ("{toEntities: [cluster]}", False),
        ("{toEntities: [ingress]}", True),
        ("{toEntities: [all]}", True),
    ],
)
def test_gateway_is_an_allowed_backend_only_for_a_rule_that_opens_its_routes(rule: str, is_allowed: bool) -> None:
    engine = engine_with(policy(f"{DB_ONLY}, egress: [{rule}]"))
    engine.apply([IdentityPut(LOCAL, EDGE)])
    client, replica = engine.peer(DB), engine.peer(LOCAL)
    assert client
    assert replica
    access = find_access(egress_rules(engine, client), Destination(replica, TCP, 80))
    assert (access.connects, access.allowed) == (True, is_allowed)


def end(labels: Labels, workload: str) -> RecordedPeer:
    return RecordedPeer(labels=tuple(sorted(map(str, labels))), workload=workload)


CLIENT, REPLICA = end(app("db"), "db"), end(EDGE, "edge")
FLOWS = [
    ObservedFlow(source, destination, Packet(TCP, port), PolicyVerdict.ALLOWED, 1, 1, 1)
    for source, destination, port in (
        (CLIENT, REPLICA, 80),
        (REPLICA, end(app("web"), "web"), 8080),
        (REPLICA, end(app("other", "y"), "other"), 8080),
    )
]


def of_client(rules: str) -> Policy:
    return policy(f"{DB_ONLY}, egress: [{rules}]").policy


@pytest.mark.parametrize(
    ("rules", "outcome"),
    [
        ("{toEntities: [ingress]}", "unchanged"),
        (f"{TO_WEB}, {TO_OTHER}", "unchanged"),
        (OWN_NAMESPACE, "other"),
        (TO_OTHER, "web"),
        ("{toEntities: [world]}", "denied"),
    ],
)
def test_diff_follows_a_client_through_its_gateway(rules: str, outcome: str) -> None:
    found = compare(FLOWS, FlowEvaluator([]), FlowEvaluator([of_client(rules)]))
    lost = [each.uncertainty.rpartition(" ")[2] for each in found.uncertain]
    assert ([*lost, *("denied" for _ in found.newly_denied)] or ["unchanged"]) == [outcome]


def test_rule_for_a_backend_is_not_unused_if_its_pod_calls_the_gateway() -> None:
    uses = count_rule_usage(FlowEvaluator([of_client(f"{TO_WEB}, {{toEntities: [world]}}")]), FLOWS)
    assert [(each.flows, each.is_uncertain) for each in uses] == [(1, True), (0, False)]


@pytest.mark.parametrize(
    ("rules", "doubt"), [(TO_WEB, BY_BACKEND), (OWN_NAMESPACE, BY_BACKEND), ("{toEntities: [ingress]}", "")]
)
def test_shadow_verdict_on_a_gateways_client_is_uncertain_unless_a_rule_names_it(rules: str, doubt: str) -> None:
    shadow = replace(of_client(rules), shadow=True)
    flow = RecordedFlow(
        source=CLIENT,
        destination=REPLICA,
        protocol="TCP",
        port=80,
        verdict=PolicyVerdict.ALLOWED,
        count=1,
        first_ns=1,
        last_ns=1,
    )
    (verdict,) = ShadowEvaluator({shadow.key: shadow}).evaluate_all([flow])
    assert verdict.uncertainty == doubt

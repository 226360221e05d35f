"""Tests which clusters' pods a selector matches in a mesh, and how many map entries that takes."""

import json

import pytest

from cilia.contracts.identities import Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import CLUSTER, NAMESPACE, Label
from cilia.contracts.service_parts import ServicePart
from cilia.manifests.errors import BadPolicy
from cilia.model.policy.engine.clusters import ports_named_by
from cilia.model.policy.engine.events import EndpointsChanged, IdentityPut, IdentityRemoved, ServiceChanged
from cilia.model.policy.engine.rules import Clusters
from cilia.model.policy.engine.verdict import decide
from cilia.model.policy.language.enforcement import Enforcement
from cilia.model.policy.language.parse import parse_policies
from services.agent.core.policy.peers import distinguished_peers
from tests.unit.model.policy.mesh import (
    B_JOB,
    B_STRANGER,
    B_WEB,
    C_WEB,
    DB,
    OF_A,
    OF_B,
    OF_C,
    PODS,
    WEB,
    B,
    Json,
    all_of,
    app,
    document,
    meshed,
    passing,
    pod,
    rule,
)

EVERYWHERE = Enforcement(peer_clusters=Clusters.ALL).event
EVERY_POD = {"matchExpressions": [{"key": NAMESPACE, "operator": "Exists"}]}
EVERYBODY = OF_A | OF_B | OF_C
NOBODY = set[Identity]()


def network_policy(peer: Json) -> str:
    metadata, spec = {"name": "db", "namespace": "shop"}, {"podSelector": app("db"), "ingress": [{"from": [peer]}]}
    return json.dumps(
        {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}
    )


def from_pods(selector: Json) -> str:
    return document(ingress=[rule(selector)])


def from_entity(name: str) -> str:
    return document(ingress=[{"fromEntities": [name]}])


@pytest.mark.parametrize(
    ("text", "by_default", "everywhere"),
    [
        (from_pods(app("web")), {WEB}, {WEB, B_WEB, C_WEB}),
        (from_pods(app("web", "a")), {WEB}, None),
        (from_pods(app("web", "b")), {B_WEB}, None),
        (from_pods(app("web", "nowhere")), NOBODY, None),
        (from_pods({"matchLabels": {CLUSTER: "b"}}), {B_WEB, B_JOB}, None),
        (
            from_pods(app("web") | {"matchExpressions": [{"key": CLUSTER, "operator": "Exists"}]}),
            {WEB, B_WEB, C_WEB},
            None,
        ),
        (from_pods({"matchExpressions": [{"key": CLUSTER, "operator": "DoesNotExist"}]}), NOBODY, None),
        (from_pods(EVERY_POD), OF_A, EVERYBODY),
        (from_pods(all_of("a")), OF_A, None),
        (from_pods(all_of("b")), OF_B, None),
        (from_pods(all_of("b", operator="NotIn")), OF_A | OF_C, None),
        (from_entity("cluster"), OF_A, None),
        (from_entity("world"), NOBODY, None),
        (from_entity("all"), EVERYBODY, None),
        (document(ingress=[{"fromCIDR": ["0.0.0.0/0"]}]), NOBODY, None),
        (network_policy({"podSelector": app("web")}), {WEB}, {WEB, B_WEB, C_WEB}),
        (network_policy({"podSelector": app("web", "c")}), {C_WEB}, None),
        (network_policy({"namespaceSelector": {}}), OF_A, EVERYBODY),
        (network_policy({"ipBlock": {"cidr": "10.0.0.0/8"}}), {WEB}, None),
    ],
)
def test_policy_selector_matches_pods_only_in_selected_mesh_clusters(
    text: str, by_default: set[Identity], everywhere: set[Identity] | None
) -> None:
    addresses = {WEB: "10.1.0.1", B_WEB: "10.2.0.1"}
    engine = meshed(text, *(EndpointsChanged(each, frozenset([at]), frozenset()) for each, at in addresses.items()))
    assert passing(engine) == by_default
    engine.apply([EVERYWHERE])
    assert passing(engine) == (everywhere or by_default)
    engine.apply([Enforcement().event])
    assert passing(engine) == by_default


@pytest.mark.parametrize("ports", [(), (80,), (80, 81)])
def test_deny_rule_for_mesh_cluster_covers_all_its_identities(ports: tuple[int, ...]) -> None:
    """Remote pods that are forgotten or were never exported get no more access than known pods."""
    allows = [{"fromEntities": ["all"]}, rule(app("web", "b"), 80, 90)]
    assert passing(meshed(document(ingress=allows, ingressDeny=[rule(all_of("b"), *ports)]))) == OF_A | OF_C


def test_rules_for_whole_remote_cluster_and_for_one_of_its_pods_both_apply() -> None:
    allows = [rule(all_of("b"), 80, 81), rule(app("web", "b"), 90)]
    engine = meshed(document(ingress=allows, ingressDeny=[rule(app("job", "b"), 81)]))
    assert [passing(engine, port) for port in (80, 81, 90)] == [OF_B, {B_WEB}, {B_WEB}]
    assert distinguished_peers(engine.map_state(DB).items()) == {B_WEB}, "job has the same entries as an unknown pod"


def test_selecting_all_pods_of_mesh_cluster_needs_one_policy_map_entry() -> None:
    engine = meshed(document(ingress=[rule(all_of("b"), 80)]))
    assert {key.identity for key in engine.map_state(DB)} & EVERYBODY == {B.unknown_pod}
    assert distinguished_peers(engine.map_state(DB).items()) == NOBODY
    assert engine.apply([pod(B_STRANGER, "new", "b"), IdentityRemoved(B_JOB)]) == {}


def test_remote_pod_ip_is_tracked_even_with_same_verdict_as_unknown_local_pod() -> None:
    allows = [rule(EVERY_POD, 80, 82), rule(app("web", "b"), 80, 82)]
    engine = meshed(document(ingress=allows, ingressDeny=[rule(app("web"), 80)]))
    assert B_WEB in distinguished_peers(engine.map_state(DB).items())


@pytest.mark.parametrize("selector", [app("web"), EVERY_POD, {}])
def test_policy_without_cluster_selector_is_unaffected_by_mesh(selector: Json) -> None:
    engine = meshed(document(ingress=[rule(selector, 80)], egress=[rule(selector, 53, side="to")]))
    assert engine.apply([IdentityRemoved(each.identity) for each in PODS if each.identity not in OF_A]) == {}


def test_denying_remote_pods_adds_no_policy_map_entries_for_local_pods() -> None:
    engine = meshed(document(ingress=[rule(EVERY_POD, 80)], ingressDeny=[rule(app("job", "b"))]))
    assert not {key.identity for key in engine.map_state(DB)} & OF_A


def test_no_policy_is_computed_for_remote_cluster_pods() -> None:
    engine = meshed(from_pods(app("web")), pod(B_STRANGER, "db", "b"), EVERYWHERE)
    assert engine.subjects == {Reserved.INIT, WEB, DB}


@pytest.mark.parametrize(
    "claim",
    [
        "reserved:host",
        "reserved:world",
        "cidr:10.0.0.0/8",
        "cidr:rubbish",
        f"any:{CLUSTER}=c",
        f"container:{CLUSTER}=a",
    ],
)
def test_remote_pod_cannot_spoof_entity_cidr_or_cluster_by_label(claim: str) -> None:
    """The remote pod claims labels of entities or CIDRs, or the name of another cluster."""
    allows = [{"fromEntities": ["world", "cluster"]}, {"fromCIDR": ["10.0.0.0/8"]}, rule(all_of("a", "c"))]
    assert passing(meshed(document(ingress=allows), pod(B_WEB, "web", "b", claim))) == OF_A | OF_C


def test_negated_namespace_selector_does_not_match_world() -> None:
    state = meshed(from_pods({"matchExpressions": [{"key": NAMESPACE, "operator": "NotIn", "values": ["x"]}]}))
    for peer, allowed in ((WEB, True), (Reserved.WORLD_IPV4, False), (Reserved.REMOTE_NODE, False)):
        assert decide(state.map_state(DB), Identity(peer), egress=False, protocol=6, port=80).allowed is allowed


@pytest.mark.parametrize("peers", [rule(all_of("b"), "http", side="to"), {"toPorts": rule({}, "http")["toPorts"]}])
def test_named_port_of_remote_cluster_pod_is_resolved_from_identity_labels(peers: Json) -> None:
    engine = meshed(document(egress=[peers]), pod(B_WEB, "web", "b", "named-port:http/TCP/8080"))
    assert (passing(engine, 8080, egress=True), passing(engine, 80, egress=True)) == ({B_WEB}, NOBODY)


@pytest.mark.parametrize(
    "key", ["http", "http/TCP", "http/X/80", "http/TCP/0", "http/TCP/65536", "a/TCP/" + "9" * 5000]
)
def test_malformed_named_port_label_is_ignored(key: str) -> None:
    assert not [*ports_named_by(frozenset({Label("named-port", key, "")}))]


def test_toservices_rule_matches_remote_cluster_pods_only_while_service_is_global() -> None:
    def service(*, is_global: bool) -> ServiceChanged:
        return ServiceChanged("web", ServicePart("shop/web", selector={"app": "web"}, is_global=is_global))

    engine = meshed(
        document(egress=[{"toServices": [{"k8sService": {"serviceName": "web"}}]}]), service(is_global=True)
    )
    assert passing(engine, egress=True) == {WEB, B_WEB, C_WEB}
    engine.apply([service(is_global=False), EVERYWHERE])
    assert passing(engine, egress=True) == {WEB}


def test_policy_map_entries_update_when_identity_moves_to_another_cluster() -> None:
    engine = meshed(document(ingress=[rule(app("web"), 80)]), EVERYWHERE)
    heard = engine.map_state(DB)
    difference = engine.apply([IdentityPut(B_WEB, pod(WEB, "web").labels)])[DB]
    assert {key: entry for key, entry in (heard | difference.rows).items() if entry} == engine.map_state(DB) != heard


def test_default_peer_clusters_field_is_parsed_from_policy_enforcement_config() -> None:
    text = Enforcement(peer_clusters=Clusters.ALL).document
    assert parse_policies(text)[0].enforcement == Enforcement(peer_clusters=Clusters.ALL)
    with pytest.raises(BadPolicy, match=r"spec\.peerClusters.*must be one of local, all"):
        parse_policies(text.replace('"all"', '"west"'))

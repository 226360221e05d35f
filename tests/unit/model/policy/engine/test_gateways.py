"""Tests the replicas of gateways as peers and subjects, by example and against a simple model."""

import random
from itertools import product

import pytest

from cilia.contracts.explanations import Explained, ExplainFlow, PeerSelector
from cilia.contracts.flows import PolicyVerdict, RecordedPeer
from cilia.contracts.gateway_labels import GATEWAY_KEY, GATEWAY_NAME_KEY, replica_labels
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAMESPACE, parse_labels
from cilia.contracts.networks import JoinedNetwork, NetworkMembership
from cilia.contracts.service_parts import ServicePart
from cilia.model.policy.engine.clusters import cluster_label
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import EndpointsChanged, IdentityPut, PolicyPut, ServiceChanged
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.engine.selectors import ANY_POD
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.explanation import explain_flow
from cilia.model.policy.explain.flow_ends import UnknownPeer, end_of_identity
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.evaluator import RecordedEnds
from cilia.model.policy.observed.flows import ObservedFlow
from cilia.model.policy.observed.proposal import WorkloadFilter, make_policies
from cilia.model.policy.simulate.cluster import build_cluster
from cilia.model.policy.simulate.description import DescribedPod, Description
from cilia.model.policy.stored.directory import ClusterDirectory
from tests.unit.model.policy.engine.test_engine import (
    DB,
    DB_ONLY,
    OTHER,
    TCP,
    WEB,
    WORLD,
    allowed,
    app,
    engine_with,
    policy,
)

PUBLIC, SHARED = Identity(300), Identity(301)
GATEWAYS = {PUBLIC: "x/cilium-gateway-public", SHARED: "y/cilium-ingress"}
REPLICAS = [IdentityPut(identity, replica_labels(name)) for identity, name in GATEWAYS.items()]
PODS = {WEB, DB, OTHER, PUBLIC, SHARED}
IN_X = {WEB, DB, PUBLIC}
CCNP = "CiliumClusterwideNetworkPolicy"
INGRESS = "{matchExpressions: [{key: 'reserved:ingress', operator: Exists}]}"
SUBJECTS = {
    # selector: what it selects in a clusterwide policy, and in a policy of namespace x
    "{}": (PODS, {WEB, DB}),
    INGRESS: ({PUBLIC, SHARED}, set()),
    "{matchLabels: {'reserved:ingress': ''}}": ({PUBLIC, SHARED}, set()),
    INGRESS.replace("Exists", "DoesNotExist"): ({WEB, DB, OTHER}, {WEB, DB}),
    f"{{matchLabels: {{{NAMESPACE}: x}}}}": ({WEB, DB}, {WEB, DB}),
    f"{{matchExpressions: [{{key: {NAMESPACE}, operator: NotIn, values: ['y']}}]}}": (PODS - {OTHER}, {WEB, DB}),
    f"{{matchLabels: {{{GATEWAY_NAME_KEY}: public}}}}": ({PUBLIC}, {PUBLIC}),
    f"{{matchExpressions: [{{key: {GATEWAY_KEY}, operator: Exists}}]}}": ({PUBLIC, SHARED}, {PUBLIC}),
    f"{{matchExpressions: [{{key: {GATEWAY_NAME_KEY}, operator: DoesNotExist}}]}}": (PODS - {PUBLIC}, {WEB, DB}),
}
PEERS = {
    "Entities: [ingress]": ({PUBLIC, SHARED},) * 2,
    "Entities: [cluster]": (PODS,) * 2,
    "Entities: [all]": (PODS | {WORLD},) * 2,
    "Entities: [world]": ({WORLD},) * 2,
    f"Endpoints: [{INGRESS}]": ({PUBLIC, SHARED},) * 2,
    "Endpoints: [{}]": (PODS, IN_X),
    f"Endpoints: [{{matchLabels: {{{GATEWAY_KEY}: cilium-ingress}}}}]": ({SHARED}, set()),
    f"Endpoints: [{{matchLabels: {{{NAMESPACE}: 'y'}}}}]": ({OTHER, SHARED},) * 2,
}


def with_gateways(*policies: PolicyPut, mode: Mode = Mode.DEFAULT) -> Engine:
    engine = engine_with(*policies, options=Options(mode))
    engine.apply(REPLICAS)
    return engine


def explain(engine: Engine, source: object, destination: object, path: str = "") -> Explained:
    flow = ExplainFlow(PeerSelector(str(source)), PeerSelector(str(destination)), "80", request=HttpRequest(path=path))
    return explain_flow(engine, flow, ClusterDirectory((), (), engine.labels))


def recorded(engine: Engine, identity: Identity) -> RecordedPeer:
    return RecordedPeer(identity=identity, labels=tuple(sorted(map(str, engine.labels[identity]))))


@pytest.mark.parametrize("seed", range(60))
def test_maps_explanations_and_recorded_flows_agree_with_a_model(seed: int) -> None:
    chance = random.Random(seed)
    egress, mode = bool(seed % 2), chance.choice([Mode.DEFAULT, Mode.DEFAULT, Mode.ALWAYS])
    section, prefix = ("egress", "to") if egress else ("ingress", "from")
    events: list[IdentityPut | PolicyPut] = [*REPLICAS]
    rules = []
    for number in range(chance.randint(1, 5)):
        subject, peers, scope = chance.choice([*SUBJECTS]), chance.choice([*PEERS]), chance.randrange(2)
        deny = chance.choice(["", "", "Deny"])
        spec = f"endpointSelector: {subject}, {section}{deny}: [{{{prefix}{peers}}}]"
        events.append(policy(spec, f"p{number}", (CCNP, "CiliumNetworkPolicy")[scope]))
        rules.append((SUBJECTS[subject][scope], PEERS[peers][scope], deny))
    engine = engine_with(options=Options(mode))
    for event in chance.sample(events, len(events)):
        engine.apply([event])
    evaluator, ends = Evaluator(engine), RecordedEnds(engine)
    for own, peer in product(PODS, PODS | {WORLD}):
        verdicts = {deny for subjects, others, deny in rules if own in subjects and peer in others}
        is_open = mode is Mode.DEFAULT and not any(own in subjects for subjects, _, _ in rules)
        expected = is_open or verdicts == {""}
        assert allowed(engine, own, peer, egress=egress) == expected, (own, peer)
        for end in (end_of_identity(engine, own, ""), ends.find(recorded(engine, own))):
            side = evaluator.evaluate_side(end, end_of_identity(engine, peer, ""), Packet(TCP, 80), egress=egress)
            assert side.allowed == expected, (own, peer)


def test_network_policy_admits_one_gateway_by_namespace_and_does_not_isolate_gateways() -> None:
    rule = "{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: 'y'}}}]}"
    engine = with_gateways(policy(f"podSelector: {{}}, ingress: [{rule}]", kind="NetworkPolicy"))
    assert [allowed(engine, DB, each) for each in GATEWAYS] == [False, True]
    assert allowed(engine, PUBLIC, WORLD)


def test_cidr_rule_on_reserved_ingress_limits_external_clients() -> None:
    engine = with_gateways(policy(f"endpointSelector: {INGRESS}, ingress: [{{fromCIDR: [192.0.2.0/24]}}]", kind=CCNP))
    assert [explain(engine, each, PUBLIC).allowed for each in ("192.0.2.7", "198.51.100.7", WEB)] == [
        True,
        False,
        False,
    ]


@pytest.mark.parametrize(
    "start",
    [
        f"{DB_ONLY}, ingress: [{{fromEntities: [ingress]",
        f"endpointSelector: {INGRESS}, egress: [{{toEntities: [cluster]",
    ],
)
def test_http_rules_apply_to_a_gateway_as_peer_and_as_subject(start: str) -> None:
    ports = "toPorts: [{ports: [{port: '80', protocol: TCP}], rules: {http: [{path: /public}]}}]"
    engine = with_gateways(policy(f"{start}, {ports}}}]", kind=CCNP))
    assert [explain(engine, PUBLIC, DB, path).allowed for path in ("/public", "/admin")] == [True, False]
    assert engine.listeners_of(DB) or engine.listeners_of(PUBLIC)


@pytest.mark.parametrize(("entity", "sets"), [("ingress", 1), ("cluster", 0)])
def test_denied_gateways_are_kept_out_of_the_entry_for_all_pods(entity: str, sets: int) -> None:
    denial = f"ingressDeny: [{{fromEntities: [{entity}], toPorts: [{{ports: [{{port: '80'}}]}}]}}]"
    engine = with_gateways(policy(f"{DB_ONLY}, ingress: [{{fromEntities: [cluster]}}], {denial}"))
    assert len(engine.shared_sets_of(DB)) == sets
    assert not allowed(engine, DB, PUBLIC)
    assert allowed(engine, DB, ANY_POD, port=81)


def test_to_services_allows_replicas_that_no_slice_lists_yet() -> None:
    rule = "{toServices: [{k8sService: {serviceName: cilium-gateway-public, namespace: x}}]}"
    engine = with_gateways(policy(f"{DB_ONLY}, egress: [{rule}]"))
    service = ServicePart(GATEWAYS[PUBLIC], pod_addresses=("10.0.0.1",))
    engine.apply(
        [ServiceChanged("s", service), EndpointsChanged(PUBLIC, frozenset({"10.0.0.1", "10.0.0.2"}), frozenset())]
    )
    assert [allowed(engine, DB, each, egress=True) for each in GATEWAYS] == [True, False]


def test_gateway_of_a_remote_cluster_is_not_the_entity_ingress() -> None:
    engine, remote = with_gateways(policy(f"{DB_ONLY}, ingress: [{{fromEntities: [ingress]}}]")), Identity(131_400)
    engine.apply([IdentityPut(remote, REPLICAS[0].labels | {cluster_label("west")})])
    assert not allowed(engine, DB, remote)
    assert remote not in engine.subjects


def test_gateway_reaches_a_container_unless_all_its_networks_are_closed() -> None:
    engine, back = with_gateways(), JoinedNetwork("back", is_internal=True)
    for networks, expected in (((back,), False), ((back, JoinedNetwork("front")), True)):
        engine.apply([IdentityPut(DB, app("db") | parse_labels(NetworkMembership(networks, "x", True).labels))])
        assert allowed(engine, DB, PUBLIC) == expected


def test_suggested_policies_open_the_path_for_one_gateway_only() -> None:
    engine, namesake = with_gateways(mode=Mode.ALWAYS), Identity(302)
    engine.apply([IdentityPut(namesake, replica_labels("y/cilium-gateway-public"))])
    denied = explain(engine, GATEWAYS[PUBLIC], DB)
    engine.apply(PolicyPut(parse_policies(side.suggestion)[0].policy) for side in (denied.egress, denied.ingress))
    assert explain(engine, PUBLIC, DB).allowed
    other = explain(engine, namesake, DB)
    assert (other.egress.allowed, other.ingress.allowed) == (False, False)


def test_entity_ingress_stands_for_the_only_gateway_and_is_refused_among_several() -> None:
    pods = (DescribedPod(name="replica", gateway="cilium-ingress"),)
    cluster = build_cluster(Description(pods=pods))
    assert cluster.find("ingress").identity == cluster.find("replica").identity
    with pytest.raises(UnknownPeer, match="x/cilium-gateway-public, y/cilium-ingress"):
        explain(with_gateways(), "ingress", DB)


def test_generate_proposes_the_entity_and_no_policy_for_replicas() -> None:
    engine = with_gateways()
    flow = ObservedFlow(recorded(engine, PUBLIC), recorded(engine, DB), Packet(TCP, 80), PolicyVerdict.ALLOWED, 1, 0, 0)
    (proposed,) = make_policies([flow], WorkloadFilter(), max_prefixes=8)
    assert proposed["spec"]["ingress"][0]["fromEntities"] == ["ingress"]

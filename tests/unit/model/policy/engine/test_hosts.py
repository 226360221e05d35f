"""Tests host policies from their manifests to the entries of their versions."""

import json
from ipaddress import ip_network

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.host_policy import HOST_VERSIONS, VERSION_MARK
from cilia.contracts.identities import PREFIX_SCOPE, Reserved
from cilia.contracts.labels import parse_labels
from cilia.contracts.service_parts import ServicePart
from cilia.contracts.tables import PolicyObject
from cilia.manifests.errors import BadPolicy
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import (
    HostVersionPut,
    IdentityPut,
    IdentityRemoved,
    ModeSet,
    PolicyPut,
    ServiceChanged,
)
from cilia.model.policy.engine.hosts import depends_on_group, group_selectors, host_policies_of, selects_node
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.verdict import decide
from cilia.model.policy.language.parse import CCNP, parse_policies
from cilia.model.policy.reduction.outline import outline_of
from cilia.model.policy.stored.host_versions import freeze_part, read_version
from cilia.model.policy.stored.recovery import load_policy
from services.policy.hosts.node_index import NodeIndex
from tests.unit.model.policy.corpus import directory

HOST, WORLD = HOST_VERSIONS[0], Reserved.WORLD_IPV4
POD = IdentityPut(300, parse_labels(["k8s:a=b", "k8s:io.kubernetes.pod.namespace=shop"]))
PREFIXES = ("10.0.0.0/8", "10.1.0.0/16", "10.1.1.0/24", "10.2.0.0/16", "fd00::/8")


def document(*specs, kind: str = CCNP, name: str = "a", **metadata) -> str:
    body = {"spec": specs[0]} if len(specs) == 1 else {"specs": specs}
    return json.dumps({"apiVersion": "cilium.io/v2", "kind": kind, "metadata": {"name": name, **metadata}, **body})


def policy(*specs, **fields):
    return parse_policies(document(*specs, **fields))[0].policy


def version(**sections) -> HostVersionPut:
    return HostVersionPut(HOST, host_policies_of([policy({"nodeSelector": {}, **sections})], {}))


def allows(engine: Engine, peer: int, port: int = 80, *, subject=HOST, egress=False, protocol=6) -> bool:
    return decide(engine.map_state(subject), peer, egress=egress, protocol=protocol, port=port).allowed


@pytest.mark.parametrize(
    ("name", "peer", "egress", "allowed", "denied"),
    [
        ("allow-extended-protocols", WORLD, True, (112, 0), (2, 0)),
        ("demo-host-policy", WORLD, False, (1, 8), (6, 80)),
        ("lock-down-dev-vms-remote-node", WORLD, True, (17, 123), (17, 124)),
        ("lock-down-gke", WORLD, False, (6, 22), (6, 10251)),
        ("lock-down-ingress", WORLD, False, (6, 22), (6, 23)),
    ],
)
def test_host_examples_of_cilium_are_resolved(name, peer, egress, allowed, denied) -> None:
    (parsed,) = parse_policies((directory() / f"cilium-policies/host/{name}.yaml").read_text())
    engine = Engine()
    engine.apply([HostVersionPut(HOST, read_version([freeze_part(parsed, (0,))]))])
    assert [allows(engine, peer, port, egress=egress, protocol=each) for each, port in (allowed, denied)] == [
        True,
        False,
    ]


@pytest.mark.parametrize("shared", [False, True])
def test_policies_for_pods_and_for_nodes_do_not_select_each_other(shared: bool) -> None:
    both = policy(
        {"endpointSelector": {}, "ingress": [{"fromEntities": ["world"]}], "egressDeny": [{"toEntities": ["all"]}]},
        {"nodeSelector": {}, "ingress": [{"fromEndpoints": [{}]}, {"toPorts": [{"ports": [{"protocol": "IGMP"}]}]}]},
    )
    engine = Engine(shared=shared)
    engine.apply([POD, ModeSet(Mode.ALWAYS), PolicyPut(both), HostVersionPut(HOST, host_policies_of([both], {}))])
    assert [allows(engine, 300), allows(engine, WORLD, egress=True), allows(engine, WORLD, 0, protocol=2)] == [True] * 3
    assert [allows(engine, WORLD), allows(engine, 300, subject=300)] == [False] * 2
    assert engine.rows(HOST).keys() == {VERSION_MARK, *engine.map_state(HOST)}
    assert engine.policy(both.key) == both


EVENTS = (
    POD,
    IdentityRemoved(300),
    HostVersionPut(HOST),
    version(ingress=[{}], egress=[{}]),
    HostVersionPut(HOST, version(ingress=[{}], egress=[{}]).policies, digest=b"other"),
    version(ingress=[{"fromEndpoints": [{}]}], ingressDeny=[{"fromEndpoints": [{"matchLabels": {"a": "b"}}]}]),
    BY_SERVICE := version(egress=[{"toServices": [{"k8sService": {"serviceName": "db", "namespace": "shop"}}]}]),
    version(egressDeny=[{"toServices": [{"k8sService": {"serviceName": "db", "namespace": "shop"}}]}]),
    HostVersionPut(HOST + 1, BY_SERVICE.policies, audit=True),
    HostVersionPut(HOST + 1),
    SERVICE := ServiceChanged("Service/shop/db", ServicePart("shop/db", selector={"a": "b"})),
    ServiceChanged("Service/shop/db", None),
)


@settings(max_examples=60, deadline=None)
@given(st.lists(st.lists(st.sampled_from(EVENTS), min_size=1, max_size=3), min_size=3, max_size=10), st.booleans())
def test_differences_of_host_versions_add_up_to_the_rows_of_a_new_engine(batches, shared: bool) -> None:
    engine, fresh, rows = Engine(shared=shared), Engine(shared=shared), {}
    for batch in batches:
        for shard, difference in engine.apply(batch).items():
            rows |= {(shard, key): entry for key, entry in difference.rows.items()}
    fresh.load(event for batch in batches for event in batch)
    expected = {(shard, key): entry for shard in fresh.shards for key, entry in fresh.rows(shard).items()}
    assert {key: entry for key, entry in rows.items() if entry} == expected


def test_host_version_follows_the_backends_of_a_service() -> None:
    engine = Engine()
    engine.apply([POD, BY_SERVICE])
    assert not allows(engine, 300, egress=True)
    engine.apply([SERVICE])
    assert allows(engine, 300, egress=True)


LABELS = st.dictionaries(st.sampled_from("ab"), st.sampled_from("xy"))
TESTS = [{"operator": each} for each in ("Exists", "DoesNotExist")]
TESTS += [{"operator": each, "values": list(values)} for each in ("In", "NotIn") for values in ("x", "xy")]


def selectors(*keys: str):
    expressions = st.sampled_from([{"key": key, **each} for key in keys for each in TESTS])
    return st.fixed_dictionaries({"matchExpressions": st.lists(expressions, max_size=2)})


@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(LABELS, st.sampled_from(PREFIXES)), min_size=2, max_size=4), selectors("a", "b"))
def test_cidr_groups_select_the_same_addresses_for_nodes_as_for_pods(written, selector) -> None:
    groups = [
        policy({"externalCIDRs": [cidr]}, kind="CiliumCIDRGroup", name=f"g{number}", labels=labels)
        for number, (labels, cidr) in enumerate(written)
    ]
    rules = {"ingress": [{"fromCIDRSet": [{"cidrGroupSelector": selector, "except": ["10.2.0.0/16"]}]}]}
    both, engine = policy({"endpointSelector": {}, **rules}, {"nodeSelector": {}, **rules}), Engine()
    used = [each for each in groups if depends_on_group(*group_selectors(both.host_specs), each.group)]
    peers = [IdentityPut(at, labels_of_prefix(ip_network(each))) for at, each in enumerate(PREFIXES, PREFIX_SCOPE + 1)]
    engine.apply(
        [POD, *peers, *map(PolicyPut, (both, *groups)), HostVersionPut(HOST, host_policies_of([both, *used], {}))]
    )
    for peer in peers:
        assert allows(engine, peer.identity) == allows(engine, peer.identity, subject=300)


@settings(max_examples=60, deadline=None)
@given(st.lists(LABELS, max_size=4), selectors("a", "k8s:b", "node:a", "reserved:host", "container:a"))
def test_index_of_nodes_agrees_with_matching_each_node(nodes, selector) -> None:
    (spec,), index = policy({"nodeSelector": selector, "ingress": [{}]}).host_specs, NodeIndex()
    for name, labels in enumerate(nodes):
        index.put(name, {"a": "x"})
        index.put(name, labels)
    assert index.select(spec.subject) == {name for name, labels in enumerate(nodes) if selects_node(spec, labels)}


def on_port(**fields) -> dict:
    return {"toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}], **fields}]}


@pytest.mark.parametrize(
    ("field", "rule"),
    [
        ("http", on_port(rules={"http": [{"path": "/"}]})),
        ("serverNames", on_port(serverNames=["example.com"])),
        ("terminatingTLS", on_port(terminatingTLS={"secret": {"name": "a", "namespace": "b"}})),
        ("authentication", {"authentication": {"mode": "required"}}),
        ("future", {"future": 1}),
    ],
)
def test_host_rule_that_cannot_be_enforced_is_refused_and_allows_nothing_if_stored(field: str, rule: dict) -> None:
    rules = [{"toEndpoints": [{}], **rule}, {"toEntities": ["world"]}]
    text, engine = document({"nodeSelector": {}, "egress": rules}), Engine()
    with pytest.raises(BadPolicy) as refused:
        parse_policies(text)
    assert refused.value.path.endswith(field)
    stored = load_policy(PolicyObject(CCNP, "", "a", text))
    engine.apply([POD, HostVersionPut(HOST, read_version([freeze_part(stored, (0,))]))])
    assert (allows(engine, 300, egress=True), allows(engine, WORLD, egress=True)) == (False, True)
    assert (stored.policy.specs, engine.listeners_of(HOST)) == ((), frozenset())


def test_invalid_confirmation_is_refused_only_in_a_new_host_policy() -> None:
    text = document({"nodeSelector": {}, "ingress": [{}]}, annotations={"cilia.io/confirm": "yes"})
    with pytest.raises(BadPolicy, match="auto, manual"):
        parse_policies(text)
    assert not load_policy(PolicyObject(CCNP, "", "a", text)).problem


def test_stricter_version_of_a_refused_policy_keeps_its_host_spec() -> None:
    for_nodes = {"nodeSelector": {"matchLabels": {"a": "b"}}, "ingress": [on_port()]}
    refused = json.loads(document(for_nodes, {"endpointSelector": {}, "ingress": [{"future": 1}]}))
    outline = outline_of(f"{CCNP}//a", refused, has_previous=True)
    (stricter,) = parse_policies(outline.write([forms[0] for forms in outline.rules]))
    assert stricter.policy.host_specs == policy(for_nodes, for_nodes).host_specs[:1]

"""A stored value that this version cannot read opens no traffic, before and after a restart."""

import json
from copy import deepcopy

import msgspec
import pytest

from cilia.contracts.explanations import ExplainFlow, PeerSelector
from cilia.contracts.ids import Revision
from cilia.contracts.inspection import Condition
from cilia.contracts.policies import DeletePolicies
from cilia.contracts.tables import PolicyObject
from cilia.model.balancing.parse import parse_objects
from services.policy.inspection.traits import read_traits
from tests.fakes.clock import in_fake_time
from tests.unit.policy.changes_of import outside
from tests.unit.policy.replica import KEYS, put_fact, replica, small_cluster

WEB, DB, PEER, BLOCKED, WORLD = "300", "301", "302", "203.0.113.1", "198.51.100.1"
OF_DB = {"matchLabels": {"app": "db"}}
FROM_PEER = {"fromEndpoints": [{"matchLabels": {"role": "peer"}}]}
FROM_WEB = {"fromEndpoints": [{"matchLabels": {"app": "web"}}]}
PORT_80 = {"toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}]}]}
NO_VALUE = {"matchLabels": {"app": None}}


def stored(spec, kind="CiliumNetworkPolicy", name="p", *, annotations=None, **fields):
    namespace = "x" if kind in ("CiliumNetworkPolicy", "NetworkPolicy") else ""
    version = {"NetworkPolicy": "networking.k8s.io/v1", "CiliaEnforcement": "cilia.io/v1"}.get(kind, "cilium.io/v2")
    metadata = {"name": name, "namespace": namespace, "annotations": annotations}
    body = {"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec, **fields}
    row = PolicyObject(kind, namespace, name, json.dumps(body))
    return {KEYS.policy(f"{kind}/{namespace}/{name}"): msgspec.json.encode(row)}


def for_db(name="p", **spec):
    return stored({"endpointSelector": OF_DB, **spec}, name=name)


ALLOW_ALL = for_db("all", ingress=[{"fromEntities": ["all"]}])


def passes(one, source, destination, port=80):
    request = ExplainFlow(PeerSelector(source), PeerSelector(destination), f"{port}/TCP")
    return one.resolver.explain(request).allowed


async def verdicts(values, *flows):
    """Return the verdicts, which a running and a restarted replica must agree on."""
    etcd = small_cluster()
    put_fact(etcd, outside(1, "203.0.113.0/24"))
    async with replica(etcd) as running:
        for key, value in values.items():
            await running.informer.reach(Revision(etcd.set(key, value)))
        async with replica(etcd) as restarted:
            assert running.rows() == restarted.rows()
            return [passes(restarted, *flow) for flow in flows]


@pytest.mark.parametrize(
    "values",
    [
        for_db(ingress=[{}], later=True),
        for_db(ingress=[FROM_PEER], later=True),
        for_db(ingress=[FROM_PEER | {"later": True}]),
        for_db(ingress=FROM_PEER),
        for_db(ingress=[{"fromEndpoints": [NO_VALUE]}]),
        stored({"endpointSelector": OF_DB, "ingress": [FROM_PEER]}, later=True),
        stored({"endpointSelector": OF_DB, "ingress": [FROM_PEER]}, apiVersion="cilium.io/v3"),
        stored({"endpointSelector": OF_DB | {"later": 1}, "ingress": [FROM_PEER]}),
        stored({"endpointSelector": {"matchLabels": {"app": "db", "tier": None}}, "ingress": [FROM_PEER]}),
        stored({"endpointSelector": OF_DB, "ingress": [FROM_PEER], "later": 1}, "CiliumClusterwideNetworkPolicy"),
        stored(None, specs=[{"endpointSelector": OF_DB, "ingress": [FROM_PEER], "later": 1}]),
        stored({"podSelector": OF_DB, "ingress": [{}], "later": 1}, "NetworkPolicy"),
        stored({"podSelector": OF_DB, "ingress": [{"from": [{"podSelector": NO_VALUE}]}]}, "NetworkPolicy"),
    ],
)
@in_fake_time
async def test_unreadable_policy_isolates_only_its_pods_and_direction(values):
    assert await verdicts(values, (PEER, DB), (WEB, DB), (PEER, WEB), (DB, WEB)) == [False, False, True, True]


@in_fake_time
async def test_an_unreadable_allow_rule_leaves_the_other_rules_in_effect():
    values = for_db(ingress=[FROM_WEB | {"later": 1}, FROM_PEER])
    assert await verdicts(values, (WEB, DB), (PEER, DB)) == [False, True]


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ({"ingressDeny": [FROM_PEER], "later": 1}, [False, False, True, True]),
        ({"ingressDeny": [{"fromLater": [1]} | PORT_80]}, [False, True, False, False]),
        ({"ingressDeny": [FROM_PEER | {"later": 1}]}, [False, False, False, False]),
        ({"ingressDeny": "damaged"}, [False, False, False, False]),
        ({"ingressDeny": [{"fromEndpoints": [NO_VALUE]}]}, [False, False, False, True]),
    ],
)
@in_fake_time
async def test_unreadable_part_of_stored_deny_rule_widens_the_deny(spec, expected):
    flows = (PEER, DB), (PEER, DB, 81), (WEB, DB), (WORLD, DB)
    assert await verdicts(ALLOW_ALL | for_db(**spec), *flows) == expected


@pytest.mark.parametrize("document", [None, "", "{", "[]", '{"kind": "List", "items": []}', '{"spec": 1}', "[" * 9999])
@in_fake_time
async def test_stored_policy_without_readable_spec_isolates_its_namespace_until_deleted(document):
    row = PolicyObject("CiliumNetworkPolicy", "x", "p", document)
    values = ALLOW_ALL | {KEYS.policy("CiliumNetworkPolicy/x/p"): msgspec.json.encode(row)}
    assert await verdicts(values, (WORLD, DB), (WEB, WORLD)) == [False, False]
    etcd = small_cluster()
    etcd.set(KEYS.policy("CiliumNetworkPolicy/x/p"), msgspec.json.encode(row))
    async with replica(etcd) as one:
        assert Condition.UNREADABLE in read_traits(one.informer.stored["CiliumNetworkPolicy/x/p"].row).conditions
        await one.informer.reach((await one.store.delete(DeletePolicies(("CiliumNetworkPolicy/x/p",)))).revision)
        assert passes(one, WORLD, DB)


@in_fake_time
async def test_unreadable_policy_isolates_no_pods_in_shadow_mode_or_without_default_deny():
    spec = {"endpointSelector": OF_DB, "ingress": [FROM_PEER], "later": 1}
    assert await verdicts(stored(spec, annotations={"cilia.io/shadow": "true"}), (WEB, DB)) == [True]
    assert await verdicts(stored(spec | {"enableDefaultDeny": {"ingress": False}}), (WEB, DB)) == [True]


@pytest.mark.parametrize(
    "spec",
    [
        {"ingress": [FROM_PEER] * 5001},
        {"ingress": [FROM_PEER], "description": "x" * 600_000},
        {"ingress": [FROM_PEER | {"toPorts": [{"ports": [{"port": str(port)} for port in range(50, 99)]}]}]},
    ],
    ids=["rules", "characters", "ports"],
)
@in_fake_time
async def test_admission_size_limits_do_not_apply_to_already_stored_policy(spec):
    (value,) = (values := for_db(**deepcopy(spec))).values()
    assert not read_traits(msgspec.json.decode(value, type=PolicyObject)).conditions
    assert await verdicts(values, (PEER, DB), (WEB, DB)) == [True, False]


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ({"mode": "always", "later": 1}, [False, False]),
        ({"mode": "later"}, [False, False]),
        ({"mode": "never", "later": 1}, [False, True]),
        ({"audit": True, "later": 1}, [False, True]),
    ],
)
@in_fake_time
async def test_unreadable_enforcement_config_never_relaxes_enforcement(spec, expected):
    values = for_db(ingress=[{}]) | stored(spec, "CiliaEnforcement", "cluster")
    assert await verdicts(values, (PEER, DB), (PEER, WEB)) == expected


@pytest.mark.parametrize("peer", [{"cidrGroupRef": "g"}, {"cidrGroupSelector": {"matchLabels": {"a": "b"}}}])
@pytest.mark.parametrize(
    ("spec", "expected"),
    [({"externalCIDRs": ["203.0.113.0/24"], "later": 1}, [False, True]), ({"externalCIDRs": ["?"]}, [False, False])],
)
@in_fake_time
async def test_unreadable_cidr_group_matches_deny_rules_but_not_allow_rules(peer, spec, expected):
    group, rule = stored(spec, "CiliumCIDRGroup", "g"), {"fromCIDRSet": [peer]}
    flows = (BLOCKED, DB), (WORLD, DB)
    assert await verdicts(ALLOW_ALL | for_db(ingressDeny=[rule]) | group, *flows, (WEB, DB)) == [*expected, True]
    assert await verdicts(for_db(ingress=[rule]) | group, *flows) == [False, False]


@in_fake_time
async def test_a_deny_rule_narrows_again_when_its_cidr_group_is_repaired():
    etcd, deny = small_cluster(), for_db(ingressDeny=[{"fromCIDRSet": [{"cidrGroupRef": "g"}]}])
    for key, value in (ALLOW_ALL | deny | stored(1, "CiliumCIDRGroup", "g")).items():
        etcd.set(key, value)
    async with replica(etcd) as one:
        assert not passes(one, WORLD, DB)
        ((key, value),) = stored({"externalCIDRs": []}, "CiliumCIDRGroup", "g").items()
        await one.informer.reach(Revision(etcd.set(key, value)))
        assert passes(one, WORLD, DB)


@pytest.mark.parametrize(
    ("key", "is_open"),
    [
        ("Service/x/web", False),
        ("EndpointSlice/x/web-1", False),
        ("Service/x/other", True),
        ("EndpointSlice/y/a", True),
    ],
)
@in_fake_time
async def test_toservices_deny_with_unreadable_service_denies_its_ports_to_all_peers(key, is_open):
    rule = {"toServices": [{"k8sService": {"serviceName": "web", "namespace": "x"}}]} | PORT_80
    (web,) = parse_objects(
        "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}", "", "x"
    )
    values = for_db(egressDeny=[rule], enableDefaultDeny={"egress": False})
    values |= {KEYS.services + web.spec.key: msgspec.json.encode(web)} | {KEYS.services + key: b"{"}
    assert await verdicts(values, (DB, WEB), (DB, WEB, 81)) == [is_open, True]


@in_fake_time
async def test_unreadable_identity_gets_no_allow_entries_in_policy_map():
    etcd = small_cluster()
    etcd.set(KEYS.identity(301), b"\xff")
    async with replica(etcd) as one:
        assert {key.subject for key in one.rows()}.isdisjoint({301})
        assert one.informer.unreadable.sample() == (KEYS.identity(301),)

"""Tests that an Admin rule holds across address families, clusters, DNS servers and gateways."""

import json

import msgspec
import pytest

from cilia.contracts.identities import PREFIX_SCOPE, Numbering, Reserved
from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Membership, Remote
from cilia.contracts.tables import Pool
from cilia.model.policy.engine.events import IdentityPut
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.rules import parse_prefix
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.explain.tier_warnings import TierWarnings
from cilia.model.policy.language.parse import parse_policies
from laboratory.cluster_policies import ALL_ADDRESSES, ALL_PODS, cluster_policy, egress, ingress, pods, port
from services.agent.core.policy.peers import distinguished_peers
from services.kubernetes.definitions import own_policy
from services.policy.resolution.events import read_event, unreadable_event
from tests.unit.model.policy.engine.test_tiers import NEW_IDENTITY, tenant
from tests.unit.model.policy.explain.test_tiers import NAMES, build, explain

KEYS = Keys("a")
PODS = [
    {"namespace": "shop", "name": "web", "addresses": ["10.1.0.1", "fd00::1"]},
    {
        "namespace": "shop",
        "name": "db",
        "labels": {"app": "db", "k8s-app": "kube-dns"},
        "addresses": ["10.1.0.2", "fd00::2"],
    },
    {"namespace": "shop", "name": "edge", "gateway": "cilium-gateway-edge"},
    {"namespace": "kube-system", "name": "dns", "labels": {"k8s-app": "kube-dns"}},
    {"namespace": "shop", "name": "far", "cluster": "b"},
]
SHOP = {"namespaces": {"matchLabels": {"kubernetes.io/metadata.name": "shop"}}}
REMOTE = Remote(Membership("b", Numbering(2), ("10.2.0.0/16",), ("192.168.2.0/24",), ""), ())


def network(action, *prefixes):
    return egress(action, {"networks": [*prefixes]})


def guarded(*rules, others=()):
    nodes = [{"name": "one", "addresses": ["192.168.1.1"]}]
    return build(
        cluster_policy("guard", *rules, subject=SHOP), *others, pods=PODS, nodes=nodes, cluster="a", dual_stack=True
    )


def store(world, key, value):
    world.engine.apply([read_event(KEYS, key, value and msgspec.json.encode(value))])


def entries(world):
    return world.engine.map_state(world.find("shop/web").identity)


def reaches(world, peer, ip_version=4):
    unknown = dict.fromkeys((world.find("b/shop/far").identity,), world.find("pod of b").identity)
    identity = world.find(peer).identity if isinstance(peer, str) else peer
    return (
        StateLookup(entries(world), unknown.get, ip_version=ip_version)
        .decide(identity, egress=True, protocol=6, port=80)
        .allowed
    )


def warnings(world):
    (policy,) = parse_policies(json.dumps(world.description.policies[0]))
    return " ".join(TierWarnings([policy.policy]).check(world.engine, policy.policy))


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ([network("Deny", "0.0.0.0/0")], [False, True]),
        ([network("Deny", "::/0")], [True, False]),
        ([network("Accept", "0.0.0.0/0"), network("Deny", "::/0")], [True, False]),
        ([egress("Pass", ALL_PODS), network("Deny", "0.0.0.0/0")], [True, True]),
    ],
)
def test_network_matches_pods_only_in_its_family_and_old_programs_are_stricter(rules, expected):
    world = guarded(*rules)
    for peer in ("shop/db", NEW_IDENTITY):
        assert [reaches(world, peer, each) for each in (4, 6, 0)] == [*expected, all(expected)]
    addresses, web = PODS[1]["addresses"], world.find("shop/web")
    assert [explain(world, destination=each).allowed for each in addresses] == expected
    assert [world.evaluate(web, world.find(each), protocol=6, port=80).allowed for each in addresses] == expected
    assert any("IPv6 is" in each for each in explain(world).egress.notes) != all(expected)


@pytest.mark.parametrize(
    ("prefix", "is_denied", "is_accepted"),
    [("10.0.0.0/8", True, True), ("10.2.3.0/24", True, False), ("10.3.0.0/16", False, False)],
)
def test_network_matches_a_remote_cluster_by_its_pod_networks(prefix, is_denied, is_accepted):
    denying, accepting = (
        guarded(network("Deny", prefix)),
        guarded(network("Accept", prefix), egress("Deny", ALL_ADDRESSES)),
    )
    for world, expected in ((denying, not is_denied), (accepting, is_accepted)):
        store(world, KEYS.remotes + "b", REMOTE)
        for peer in ("b/shop/far", "pod of b"):
            assert reaches(world, peer) == explain(world, destination=peer).allowed == expected
        assert ("pod networks of b" in warnings(world)) == (is_denied != is_accepted)


def test_denied_network_covers_the_nodes_of_remote_clusters_and_the_pods_of_an_unreadable_one():
    world, peers = guarded(network("Deny", "192.168.2.0/24")), ("remote-node", "one", "pod of b")
    store(world, KEYS.remotes + "b", REMOTE)
    assert [reaches(world, each) for each in peers] == [False, True, True]
    world.engine.apply([unreadable_event(KEYS, KEYS.remotes + "b")])
    assert [reaches(world, each) for each in peers] == [False, True, False]
    store(world, KEYS.remotes + "b", None)
    assert all(reaches(world, each) for each in peers)


def test_network_lists_no_identity_while_it_contains_all_pools():
    world = guarded(network("Deny", "10.0.0.0/8"))
    store(world, KEYS.pool("default"), Pool("10.1.0.0/16", 26))
    assert distinguished_peers(entries(world).items()) <= set(Reserved)
    assert [reaches(world, each) for each in ("shop/db", NEW_IDENTITY)] == [False, False]
    store(world, KEYS.pool("other"), Pool("172.16.0.0/16", 26))
    assert [reaches(world, each) for each in ("shop/db", NEW_IDENTITY)] == [False, True]


@pytest.mark.parametrize(
    ("peer", "added"),
    [
        (ALL_PODS, []),
        (pods("db"), []),
        ({"networks": ["0.0.0.0/0"]}, []),
        (SHOP, ["shop/db"]),
        ({"networks": ["10.0.0.0/8"]}, ["10.9.9.9"]),
    ],
)
def test_only_servers_that_an_administrator_singles_out_teach_names(peer, added):
    own = tenant(
        egress=[
            {"toEntities": ["all"], "toPorts": [{"ports": [{"port": "53"}], "rules": {"dns": [{"matchPattern": "*"}]}}]}
        ]
    )
    world = guarded(egress("Accept", peer, port(53, "udp")), egress("Accept", NAMES), others=[own])
    lookup, servers = StateLookup(entries(world)), ("host", "kube-system/dns", "shop/db", "10.9.9.9", "one")
    assert [each for each in servers if lookup.is_admin_resolver(world.find(each).identity)] == [*servers[:2], *added]
    assert ("to add a resolver" in warnings(world)) == (not added)


def test_admin_denial_applies_to_the_gateways_of_a_namespace():
    world = guarded(network("Deny", "192.0.2.0/24"))
    assert not world.evaluate(world.find("shop/edge"), world.find("192.0.2.1"), protocol=6, port=80).allowed
    assert not explain(world, "shop/edge", "192.0.2.1").allowed


def test_ipv4_mapped_prefix_of_another_policy_does_not_escape_a_denied_network():
    mapped = "::ffff:192.0.2.1/128"
    own = tenant(egress=[{"toCIDR": [mapped]}, {"toCIDRSet": [{"cidr": "::/0", "except": ["::ffff:0:0/96"]}]}])
    world = guarded(network("Accept", "::/0"), network("Deny", "192.0.2.0/24"), others=[own])
    assert {*map(str, world.engine.prefixes)} == {"::/0", "192.0.2.0/24", "192.0.2.1/32"}
    world.engine.apply([IdentityPut(stored := PREFIX_SCOPE + 99, labels_of_prefix(parse_prefix(mapped)))])
    assert [reaches(world, each) for each in ("192.0.2.1", stored)] == [False, False]


def test_accepted_pod_addresses_precede_a_denial_of_all_addresses_in_their_family():
    world = guarded(network("Accept", "10.1.0.2/32", "10.1.0.9/32"), egress("Deny", ALL_ADDRESSES))
    store(world, KEYS.pool("default"), Pool("10.1.0.0/16", 26))
    assert [reaches(world, "shop/db"), reaches(world, "shop/db", 6), reaches(world, "shop/web")] == [True, False, False]


@pytest.mark.parametrize("peer", [ALL_ADDRESSES, {"nodes": {}}, {"networks": ["192.168.0.0/16"]}])
@pytest.mark.parametrize(
    ("kind", "metadata", "is_protected"),
    [
        (own_policy.POLICIES.kind, {}, True),
        (own_policy.POLICIES.kind, {"name": "other"}, False),
        (own_policy.POLICIES.kind, {"annotations": {"cilia.io/audit": "true"}}, False),
        ("CiliumNetworkPolicy", {"namespace": "shop"}, False),
    ],
)
def test_only_the_policy_of_the_control_plane_precedes_an_admin_accept(peer, kind, metadata, is_protected):
    own = {"kind": kind, "metadata": {"name": own_policy.NAME} | metadata, "spec": own_policy._make_spec([80])}
    world = guarded(egress("Accept", peer), egress("Deny", ALL_ADDRESSES), others=[tenant() | own])
    node, engine = world.find("one"), world.engine
    assert [reaches(world, "one"), reaches(world, node.host)] == [not is_protected] * 2
    assert explain(world, destination="one").allowed != is_protected
    assert world.evaluate(world.find("shop/web"), node, protocol=6, port=81).allowed
    if is_protected:
        assert not explain(world, "shop/edge", "one").allowed
        assert not TierWarnings(engine.policies.values()).check(engine, engine.policy(f"{kind}//{own_policy.NAME}"))


def test_admin_denial_of_everything_does_not_apply_to_the_host_network():
    world = guarded(others=[cluster_policy("all", egress("Deny", ALL_ADDRESSES), ingress("Deny", ALL_PODS))])
    flows = ("host", "one"), ("one", "host"), ("host", "192.0.2.1"), ("host", "shop/web"), ("shop/web", "host")
    found = [world.evaluate(*map(world.find, each), protocol=6, port=4222).allowed for each in flows]
    assert found == [True, True, True, True, False]


@pytest.mark.parametrize("split", [0, 10, 19])
def test_network_accepts_only_its_own_pods_among_those_with_equal_labels(split):
    many = [
        {"name": f"p{each}", "labels": {"app": f"a{each}"}, "addresses": [f"10.1.0.{each + 1}"]} for each in range(20)
    ]
    many.append(many[split] | {"name": "outside", "addresses": ["10.1.1.1"]})
    world = build(cluster_policy("a", network("Accept", "10.1.0.0/24"), egress("Deny", ALL_PODS)), pods=many)
    client, servers = world.find("p1"), map(world.find, (f"p{split}", "outside"))
    assert [world.evaluate(client, each, protocol=6, port=80).allowed for each in servers] == [True, False]
    assert not warnings(world)

"""Tests which node addresses a LoadBalancer gets. An empty ``apply()`` is the leader's round."""

import pytest
from msgspec.structs import replace

from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.services import NODE_CLASS, ZONE_LABEL, NodeIpam
from cilia.contracts.tables import Node
from cilia.manifests.errors import BadPolicy
from cilia.model.allocation.candidates import EXCLUDE_LABEL
from cilia.model.allocation.errors import BadObject
from cilia.model.allocation.node_ipam import DISABLED, MAX_NODE_ADDRESSES, NO_BACKEND
from cilia.model.balancing.annotations import IPS, NODE_SELECTOR
from tests.unit.loadbalancer.world import KEYS, POOL, World, balancer, pool, service

ONE, TWO, THREE = "192.0.2.1", "192.0.2.2", "192.0.2.3"


def on_nodes(name="web", zone="", **spec):
    selector = {NODE_SELECTOR: f"{ZONE_LABEL}={zone}"} if zone else {}
    return balancer(name, selector, loadBalancerClass=NODE_CLASS, **spec)


def settled(world, name="web"):
    world.apply()
    assert not world.apply().writes
    return world.row(name).balancer_ips or world.row(name).pending


@pytest.fixture
def world():
    return World(node_ipam=NodeIpam.ENABLED)


def test_node_addresses_follow_nodes_that_come_and_go(world):
    world.apply(on_nodes())
    assert world.row().balancer_ips == (ONE, TWO)
    world.node(3)
    world.silence("n2")
    assert settled(world) == (ONE, TWO, THREE)
    world.write({KEYS.node("n1"): None})
    assert settled(world) == (TWO, THREE)


def test_node_addresses_follow_the_facts_of_kubernetes_nodes(world):
    def describe(*facts):
        world.write({KEYS.node_labels + "n2": NodeLabels(*facts)})
        return settled(world)

    world.apply(on_nodes())
    world.write({KEYS.node("n2"): Node("n2", TWO, in_kubernetes="n2")})
    assert settled(world) == (ONE, TWO)  # its labels are not known yet
    assert describe({EXCLUDE_LABEL: ""}) == (ONE,)
    assert describe({}, ("198.51.100.2", "2001:db8::2")) == ("198.51.100.2",)
    assert describe({}, ("198.51.100.2",), True) == (ONE,)
    assert describe({}, ("127.0.0.1", "nonsense")) == (ONE, TWO)
    assert describe({}, ("10.244.1.7",)) == "the node address 10.244.1.7 belongs to pod pool default"


def test_local_service_has_the_nodes_with_backends_and_keeps_the_last_one(world):
    world.apply(on_nodes(externalTrafficPolicy="Local"))
    assert settled(world) == NO_BACKEND
    version = world.cache.candidates.version
    world.pod(1, node=2)
    assert world.cache.candidates.version > version
    assert settled(world) == (TWO,)
    world.remove_pod(1, node=2)
    assert settled(world) == (TWO,)
    world.pod(2, node=1)
    assert settled(world) == (ONE,)


def test_port_of_a_node_belongs_to_the_first_service_until_that_releases_it(world):
    world.apply(on_nodes("east", "east"), on_nodes("west", "west"), on_nodes("other", port=81))
    world.apply(on_nodes())
    assert [settled(world, each) for each in ("east", "west", "other")] == [(ONE,), (TWO,), (ONE, TWO)]
    world.apply(on_nodes("east", "east", sessionAffinity="ClientIP"))
    assert settled(world) == f"port 80/TCP at {ONE} is taken by Service shop/east"
    world.delete("west")
    assert world.row().balancer_ips == (TWO,)


def test_service_gets_no_node_address_for_reserved_ports_and_host_ports(world):
    world.apply(service("hosted", ports=[{"port": 1, "hostPort": 81}]), on_nodes())
    world.apply(on_nodes("api", port=6443), on_nodes("late", port=81))
    assert settled(world, "api") == "spec.ports[0].port: 6443 is reserved for the nodes (setting reserved_ports)"
    assert settled(world, "late") == "spec.ports[0].port: 81 is a node port or host port of Service shop/hosted"
    with pytest.raises(BadObject, match="is a port of Service shop/web"):
        world.apply(service("hosted", ports=[{"port": 1, "hostPort": 80}]))


def test_node_addresses_follow_the_setting_and_ignore_pools_that_contain_them(world):
    def switch(mode):
        world.config = replace(world.config, node_ipam=mode)
        return settled(world, "plain"), settled(world)

    world.apply(on_nodes(), balancer("plain", port=81))
    assert switch(NodeIpam.DEFAULT) == ((ONE, TWO), (ONE, TWO))
    world.apply(pool() | {"spec": {"blocks": [{"cidr": "192.0.2.0/24"}], "announce": True}})
    assert not world.row().announced_ips
    world.delete(POOL)
    world.apply(pool())
    assert switch(NodeIpam.DISABLED) == (("203.0.113.1",), DISABLED)


def test_other_nodes_do_not_change_a_service_that_has_the_maximum_of_addresses(world):
    def nodes(prefix, third):
        return {KEYS.node(f"{prefix}{n}"): Node(f"{prefix}{n}", f"198.18.{third}.{n}") for n in range(1, 200)}

    world.write(nodes("m", 1))
    world.apply(on_nodes())
    before = world.row().balancer_ips
    assert len(before) == MAX_NODE_ADDRESSES
    world.write(nodes("a", 0))
    assert not world.apply().writes
    world.write({KEYS.node("m1"): None})
    assert set(before) ^ set(settled(world)) == {"198.18.1.1", "198.18.0.1"}


@pytest.mark.parametrize(
    ("annotations", "spec", "text"),
    [
        ({NODE_SELECTOR: "a in (b"}, {}, "must be a label selector"),
        ({IPS: ONE}, {}, "assigns the nodes' addresses"),
        ({}, {"loadBalancerIP": ONE}, "assigns the nodes' addresses"),
    ],
)
def test_bad_input_of_a_service_on_nodes_is_refused(world, annotations, spec, text):
    with pytest.raises(BadPolicy, match=text):
        world.apply(balancer("web", annotations, loadBalancerClass=NODE_CLASS, **spec))


def test_node_selector_of_a_service_that_uses_pools_causes_a_warning(world):
    (warning,) = (each for each in world.apply(balancer("web", {NODE_SELECTOR: "a"})).warnings if NODE_SELECTOR in each)
    assert "has no effect" in warning

"""Tests that no external IP captures DNS queries while a policy has domainNames."""

import json

import pytest

from cilia.contracts.tables import PolicyObject
from laboratory.cluster_policies import ALL_PODS, KIND, cluster_policy, egress
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.frontends import routes_of
from services.loadbalancer.tables.change_scope import describe_unready
from tests.unit.loadbalancer.world import KEYS, POOL, World, pool, service

UPSTREAM, NAMES = "203.0.113.5", {"domainNames": ["example.com"]}
POLICY, DNS = KEYS.policy(f"{KIND}//names"), service(port=53, externalIPs=[UPSTREAM])


def stored(peer, shadow="false"):
    policy = cluster_policy("names", egress("Accept", peer))
    policy["metadata"]["annotations"] = {"cilia.io/shadow": shadow}
    return PolicyObject(KIND, "", "names", json.dumps(policy))


def frontends(world):
    """Return the ports that a node serves at the external IP, with True for outside clients."""
    routes = routes_of(ServiceView(world.row(), {}), "node1")
    return {(each.port, each.is_external) for route in routes for each in route.frontends if each.address == UPSTREAM}


def is_served(world):
    """Return True if pods and nodes reach the Service's first port. Outside clients always do."""
    assert world.restarted().tables.services == world.tables.services
    port = world.row().ports[0].port
    assert (port, True) in frontends(world)
    found = (port, False) in frontends(world)
    assert any(UPSTREAM in each for each in describe_unready(world.cache, ["Service/shop/web"])) != found
    return found


@pytest.mark.parametrize(
    ("policy", "expected"),
    [(stored(NAMES), False), (b"{domainNames", False), (stored(NAMES, "true"), True), (stored(ALL_PODS), True)],
)
def test_existing_external_ip_is_withheld_from_pods_only_while_names_are_enforced(policy, expected):
    world = World(external_networks=(f"{UPSTREAM}/32",))
    world.apply(DNS)
    world.write({POLICY: policy})
    assert is_served(world) == expected
    world.write({POLICY: None})
    assert is_served(world)


def test_new_external_ip_needs_a_pool_or_another_port():
    world = World(external_networks=(f"{UPSTREAM}/32",))
    world.write({POLICY: stored(NAMES)})
    assert any("domainNames" in each for each in world.apply(DNS).warnings)
    assert not is_served(world)
    world.apply(pool())
    assert is_served(world)
    world.delete(POOL)
    assert not is_served(world)
    world.apply(service(externalIPs=[UPSTREAM]))
    assert is_served(world)


def test_other_ports_of_a_dns_service_keep_their_external_ip_for_pods():
    world = World(external_networks=(f"{UPSTREAM}/32",))
    world.write({POLICY: stored(NAMES)})
    world.apply(service(ports=[{"name": "dns", "port": 53}, {"name": "web", "port": 80}], externalIPs=[UPSTREAM]))
    assert frontends(world) == {(53, True), (80, True), (80, False)}

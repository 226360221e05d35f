"""Tests which clients a Service's addresses serve, and which frontends its source ranges guard."""

import pytest
from msgspec.structs import replace

from cilia.abi.structs import FrontendKey
from cilia.contracts.tables import Node
from cilia.model.balancing.parse import parse_objects
from cilia.runtime.errors import Refused
from laboratory.service_maps import HERE
from services.agent.base.address import ip_text, unpack_ip
from services.agent.core.balancer.desired import build_entries
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.entries import FRONTENDS, split_by_map, split_pairs
from services.agent.core.balancer.frontends import routes_of
from services.loadbalancer.changes.plan import plan_objects
from services.loadbalancer.tables.change_scope import describe_unready
from tests.unit.loadbalancer.world import KEYS, POOL, World, balancer, endpoint_slice, pool, service, text_of

SERVER, KEY = "203.0.113.5", "Service/shop/web"
LISTED = ("203.0.113.0/24",)
RANGES = {"loadBalancerSourceRanges": ["198.18.0.0/15"]}


def third_party(**spec):
    made = balancer(loadBalancerClass="example.com/cloud", **spec)
    return made | {"status": {"loadBalancer": {"ingress": [{"ip": SERVER}]}}}


def clients(world, address=SERVER):
    """Return the clients whose packets to an address a node takes, at any port."""
    assert world.restarted().tables.services == world.tables.services
    entries = split_by_map(build_entries(ServiceView(world.row(), {}), HERE))[FRONTENDS]
    keys = map(FrontendKey.unpack, split_pairs(entries, FRONTENDS))
    return {"outside" if key.is_external else "pods" for key in keys if ip_text(unpack_ip(key.address)) == address}


def condition(world):
    (found,) = world.cache.conditions[KEY]
    assert found.is_problem
    return found


@pytest.mark.parametrize("document", [service(externalIPs=[SERVER]), third_party()], ids=["external IP", "status"])
def test_chosen_address_serves_pods_only_in_a_listed_network(document):
    world = World()
    world.apply(document)
    assert clients(world) == {"outside"}
    assert (condition(world).reason, SERVER in condition(world).message) == ("OutsideOnly", True)
    assert not [*describe_unready(world.cache, [KEY])]
    world.write({KEYS.external_networks: LISTED})
    assert (clients(world), world.cache.conditions) == ({"outside", "pods"}, {})
    world.write({KEYS.external_networks: ()})
    assert clients(world) == {"outside"}


def test_external_ip_serves_pods_only_while_a_pool_with_it_selects_the_service():
    world = World()
    world.apply(service(externalIPs=[SERVER]))
    world.apply(pool(serviceSelector={"matchLabels": {"io.kubernetes.service.namespace": "bank"}}))
    assert clients(world) == {"outside"}
    world.apply(pool())
    assert clients(world) == {"outside", "pods"}
    world.delete(POOL)
    assert clients(world) == {"outside"}


def test_address_that_a_kubernetes_controller_assigned_serves_pods():
    world = World()
    (found,) = parse_objects(text_of(third_party(clusterIP="10.111.0.1")), is_imported=True)
    world._store(plan_objects(world.config, {KEY: replace(found, author="kubernetes")}, world.cache))
    assert clients(world) == {"outside", "pods"}
    assert not +world.cache.applied


@pytest.mark.parametrize("request_", [{"loadBalancerIP": SERVER}, {"annotations": {"lbipam.cilium.io/ips": SERVER}}])
def test_requested_load_balancer_address_outside_the_pools_is_rejected(request_):
    """A Gateway's ``addresses`` become this annotation."""
    with pytest.raises(Refused, match="is not in any pool"):
        World(external_networks=LISTED).apply(balancer(**request_))


def test_address_of_an_api_server_never_serves_pods():
    world = World(external_networks=LISTED)
    world.apply(service(externalIPs=[SERVER]))
    servers = endpoint_slice(SERVER, of="kubernetes")
    servers["metadata"]["namespace"] = "default"
    world.apply(servers)
    assert clients(world) == {"outside"}
    assert "an API server has it" in condition(world).message
    world.delete(f"EndpointSlice/default/{servers['metadata']['name']}")
    assert clients(world) == {"outside", "pods"}


def test_external_ip_is_withdrawn_while_a_node_that_joined_later_has_it():
    world = World(external_networks=LISTED)
    world.apply(service(externalIPs=[SERVER]))
    world.write({KEYS.node("late"): Node("late", SERVER)})
    assert clients(world) == set()
    assert ["belongs to node late" in each for each in describe_unready(world.cache, [KEY])] == [True]
    world.write({KEYS.node("late"): None})
    assert clients(world) == {"outside", "pods"}


@pytest.mark.parametrize(
    ("documents", "guarded"),
    [
        ((pool(), balancer(**RANGES)), {"LoadBalancer", "NodePort"}),
        ((balancer(**RANGES),), {"NodePort"}),
        ((service(type="NodePort", externalIPs=[SERVER], **RANGES),), {"ExternalIP", "NodePort"}),
        ((third_party(**RANGES),), {"LoadBalancer"}),
        ((balancer(loadBalancerClass="example.com/cloud", **RANGES),), set()),
    ],
)
def test_source_ranges_guard_the_node_port_unless_a_third_party_gives_the_address(documents, guarded):
    world = World()
    world.apply(*documents)
    frontends = [each for route in routes_of(ServiceView(world.row(), {}), "n1") for each in route.frontends]
    assert {(each.kind, each.is_external) for each in frontends if each.checks_source} == {(k, True) for k in guarded}

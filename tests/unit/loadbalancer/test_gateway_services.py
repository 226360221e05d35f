"""The loadbalancer stores the Service of an applied gateway, and places its replicas."""

import pytest
from msgspec.structs import replace

from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.labels import canonical, split_workload
from cilia.contracts.tables import Endpoint, Node
from cilia.model.allocation.errors import BadObject, ValueTaken
from services.loadbalancer.gateways.checks import describe_shortage, find_replicas
from services.loadbalancer.gateways.services import find_changes, plan_service
from tests.unit.loadbalancer.world import KEYS, POOL, finish, pool, service
from tests.unit.model.gateway.world import SHARED, ingress

NAME = "cilium-gateway-web"
ID = f"shop/{NAME}"
GATEWAY = {
    "apiVersion": "gateway.networking.k8s.io/v1",
    "kind": "Gateway",
    "metadata": {"name": "web"},
    "spec": {"gatewayClassName": "cilium", "listeners": [{"name": "http", "port": 80, "protocol": "HTTP"}]},
}


def set_node(world, number, **fields):
    world.write({KEYS.node(f"n{number}"): Node(f"n{number}", f"192.0.2.{number}", **{"has_envoy": True} | fields)})


def run_replica(world, number, *, is_unready=False):
    row = Endpoint(f"n{number}", 1, 999, f"10.244.{number}.9", name=f"r{number}", is_unready=is_unready)
    world.write({KEYS.identity(999): canonical(replica_labels(ID)).encode(), KEYS.endpoint(row.node, 1): row})


def place(world):
    finish(world.cache.gateways.recompute())
    world.write(finish(plan_service(world.config, ID, world.cache.gateways)).writes)
    finish((restarted := world.restarted()).gateways.recompute())
    assert not find_changes(ID, restarted.gateways)
    return world.row(NAME).gateway_nodes if ID in world.tables.services else None


@pytest.fixture
def served(world):
    world.apply(pool(), GATEWAY)
    assert place(world) == ()
    for number in (1, 2):
        set_node(world, number)
        run_replica(world, number)
    assert place(world) == ("n1", "n2")
    return world


def test_gateway_replicas_stay_when_nodes_join(served):
    for number in range(3, 20):
        set_node(served, number)
    assert place(served) == ("n1", "n2")


@pytest.mark.parametrize("fault", [{"draining": True}, {"has_envoy": False}, {"is_absent": True}, None])
def test_gateway_replica_leaves_an_unusable_node_only_once_its_successor_serves(served, fault):
    set_node(served, 3)
    set_node(served, 1, **fault or {})
    served.silence("n1", fault is None)
    run_replica(served, 3, is_unready=True)
    assert place(served) == ("n1", "n2", "n3")
    run_replica(served, 3)
    assert place(served) == ("n2", "n3")


def test_gateway_keeps_its_replicas_while_no_node_is_usable_but_not_on_removed_nodes(served):
    served.silence("n1")
    set_node(served, 2, draining=True)
    assert place(served) == ("n1", "n2")
    served.write({KEYS.node("n1"): None})
    assert place(served) == ("n2",)


def test_gateway_service_avoids_unready_replicas_stale_nodes_and_other_pods(served):
    served.pod(5, **{"gateway.networking.k8s.io/gateway-name": "web"})
    run_replica(served, 3, is_unready=True)
    served.silence("n2")
    assert served.column("state", NAME) == {
        "10.244.1.9": "active",
        "10.244.2.9": "terminating",
        "10.244.3.9": "unready",
    }


def test_gateway_replicas_get_the_labels_of_their_namespace(served):
    metadata = {"name": "shop", "labels": {"team": "a"}, "annotations": {"cilia.io/gateway-labels": "true"}}
    served.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    place(served)
    assert split_workload(served.row(NAME).gateway_labels)[1] == {"team": "a"}


def test_gateway_service_is_deleted_only_with_its_gateway(served):
    for change in (lambda: served.delete(NAME), lambda: served.apply(service(NAME))):
        with pytest.raises(BadObject, match="belongs to a gateway"):
            change()
    served.write({KEYS.stored_object("loadbalancer", "Gateway/shop/web"): b"damaged"})
    assert place(served) == ("n1", "n2")
    served.delete("Gateway/shop/web")
    assert place(served) is None


def test_pool_can_be_deleted_together_with_the_gateway_that_uses_it(served):
    with pytest.raises(BadObject, match="is in use"):
        served.delete(POOL)
    served.delete(POOL, "Gateway/shop/web")
    assert place(served) is None


def test_gateway_neither_overwrites_nor_deletes_a_users_service(world):
    world.apply(GATEWAY, service(NAME))
    with pytest.raises(ValueTaken, match="exists already"):
        place(world)
    world.delete("Gateway/shop/web")
    assert place(world) == ()


def test_shared_service_keeps_its_address_without_replicas_until_a_user_deletes_it(served):
    def settle():
        finish(served.cache.gateways.recompute())
        served.write(finish(plan_service(served.config, SHARED, served.cache.gateways)).writes)
        assert not find_changes(SHARED, served.cache.gateways)
        return served.tables.services.get(SHARED)

    served.apply(ingress("shop/i", annotations={"ingress.cilium.io/loadbalancer-mode": "shared"}))
    (address,) = settle().balancer_ips
    served.delete("Ingress/shop/i")
    assert (settle().balancer_ips, settle().gateway_nodes) == ((address,), ())
    served.delete(f"Service/{SHARED}")
    assert settle() is None


def test_deployment_that_was_scaled_down_lacks_replicas_only_if_one_is_unready(served):
    workloads = served.cache.gateways.workloads
    workloads[ID] = replace(workloads[ID], is_imported=True, replicas=5)
    assert not describe_shortage(served.cache.gateways, ID, find_replicas(served.cache, ID))
    assert describe_shortage(served.cache.gateways, ID, [])
    run_replica(served, 2, is_unready=True)
    assert describe_shortage(served.cache.gateways, ID, find_replicas(served.cache, ID)) == "1 of 2 replicas are ready"

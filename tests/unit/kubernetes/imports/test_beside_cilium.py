"""Tests that Cilia serves exactly the LoadBalancer addresses that Cilium has allocated."""

from msgspec.json import encode

from cilia.contracts.service_objects import ServiceObject
from cilia.model.balancing.parse import parse_objects
from services.kubernetes.imports.services import read_service, request_text
from services.loadbalancer.changes.plan import plan_objects
from tests.unit.kubernetes.imports.manifests import balancer, pool, with_ingress
from tests.unit.loadbalancer.world import World, finish


def addresses_after(world, body, *, beside_cilium=True):
    (found,) = parse_objects(request_text(read_service(encode(body), beside_cilium=beside_cilium)), is_imported=True)
    desired = {found.spec.key: ServiceObject(found.spec, found.document, "kubernetes")}
    world.write(finish(plan_objects(world.config, desired, world.cache, author="kubernetes")).writes)
    return world.row().balancer_ips


def test_load_balancer_follows_the_status_that_cilium_writes_and_keeps_it_afterwards():
    world = World()
    world.apply(pool(1, 9))
    assert addresses_after(world, balancer()) == ()
    for address in ("203.0.113.5", "203.0.113.7"):
        assert addresses_after(world, with_ingress(balancer(), address)) == (address,)
    assert addresses_after(world, with_ingress(balancer(), "203.0.113.7"), beside_cilium=False) == ("203.0.113.7",)

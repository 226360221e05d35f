"""An Ingress or a Gateway that asks for an internal load balancer never serves on a public one."""

from dataclasses import replace

import pytest

from cilia.model.gateway.inputs import ServiceFacts
from laboratory.gateway.random_routes import GATEWAY
from tests.unit.model.gateway.test_ingress import APP, KEY, SHARING
from tests.unit.model.gateway.world import SHARED, World, gateway, ingress, route

OWN = "default/cilium-ingress-i"
INTERNAL = [
    ("networking.gke.io/load-balancer-type", "Internal"),
    ("service.beta.kubernetes.io/aws-load-balancer-scheme", "internal"),
    ("service.beta.kubernetes.io/azure-load-balancer-internal", "true"),
    ("load-balancer.hetzner.cloud/disable-public-network", "true"),
    ("oci-network-load-balancer.oraclecloud.com/internal", "true"),
    ("kubernetes.io/elb.type", "inner"),
    ("next-cloud.example/visibility", "private"),
]
CHOOSING = [
    *INTERNAL,
    ("metallb.io/address-pool", "office"),
    ("metallb.universe.tf/loadBalancerIPs", "10.0.0.1"),
    ("service.beta.kubernetes.io/azure-allowed-ip-ranges", "10.0.0.0/8"),
    ("service.cilia.io/pool", "office"),
    ("lbipam.cilium.io/ips", "10.0.0.1"),
]
OF_TOOLS = {
    "meta.helm.sh/release-name": "shop",
    "argocd.argoproj.io/tracking-id": "shop",
    "cert-manager.io/private-key-size": "256",
    "external-dns.alpha.kubernetes.io/access": "private",
    "field.cattle.io/publicEndpoints": "[]",
    "kubernetes.io/ingress.class": "cilium",
}


def annotations_of(world, name):
    return world.manifest(name)["metadata"]["annotations"]


@pytest.mark.parametrize(("key", "value"), [*CHOOSING, ("next-cloud.example/zone", "b")])
def test_service_of_a_dedicated_ingress_gets_every_annotation_except_those_of_tools(key, value):
    world = World(ingress(annotations={key: value, **OF_TOOLS}))
    found = annotations_of(world, OWN)
    assert (found.get(key), found.keys() & OF_TOOLS, world.ask()) == (value, set(), APP)


@pytest.mark.parametrize(("key", "value"), CHOOSING)
def test_service_of_a_gateway_gets_the_annotations_of_its_metadata_that_choose_a_balancer(key, value):
    found = gateway()
    found["metadata"]["annotations"] = {key: value, "team": "shop", **OF_TOOLS}
    copied = annotations_of(World(found), GATEWAY)
    assert (copied.get(key), copied.keys() & {"team", *OF_TOOLS}) == (value, set())


@pytest.mark.parametrize(("key", "value"), CHOOSING)
def test_shared_gateway_serves_an_ingress_only_if_it_is_the_balancer_that_was_asked_for(key, value):
    found = ingress(annotations={key: value})
    world = World(found, settings=SHARING)
    assert world.ask() == 500
    assert key in world.statuses[KEY].conditions[0].message
    assert World(found, settings=replace(SHARING, shared_annotations=((key, value),))).ask() == APP


@pytest.mark.parametrize(
    ("name", "value", "setting"),
    [("loadbalancer-class", "a.test/b", "shared_service_class"), ("service-type", "NodePort", "shared_service_type")],
)
def test_shared_gateway_must_have_the_class_and_the_type_that_an_ingress_asks_for(name, value, setting):
    found = ingress(annotations={f"ingress.cilium.io/{name}": value})
    assert [World(found, settings=each).ask() for each in (SHARING, replace(SHARING, **{setting: value}))] == [500, APP]


def test_shared_gateway_serves_an_ingress_with_its_address_and_with_unrelated_annotations():
    given = {"lbipam.cilium.io/ips": "10.0.0.1", "gethomepage.dev/group": "Internal", "a.test/internal-id": "5"}
    world = World(ingress(annotations=given | OF_TOOLS), settings=SHARING)
    world.set_service(SHARED, ServiceFacts(addresses=("10.0.0.1",)))
    assert (world.ask(), world.statuses[KEY].warnings) == (APP, ())


@pytest.mark.parametrize(
    ("key", "value"),
    [("alb.ingress.kubernetes.io/scheme", "internal"), ("appgw.ingress.kubernetes.io/use-private-ip", "true")],
)
def test_ingress_that_asks_another_controller_for_an_internal_balancer_is_not_served(key, value):
    world = World(ingress(annotations={key: value}))
    assert world.ask() == 500
    assert key in world.statuses[KEY].conditions[0].message


@pytest.mark.parametrize(("key", "value"), INTERNAL)
def test_gateway_that_asks_a_cloud_for_an_internal_balancer_is_closed_at_a_public_address_of_a_pool(key, value):
    edge = gateway(more=f"infrastructure: {{annotations: {{{key}: '{value}'}}}}")
    for name, world, closed in (
        (OWN, World(ingress(annotations={key: value})), 500),
        (GATEWAY, World(edge, route()), 404),
    ):
        world.set_service(name, ServiceFacts(addresses=("10.0.0.1",)))
        assert world.ask() == APP
        world.set_service(name, ServiceFacts(addresses=("192.0.2.1",), public_address="192.0.2.1"))
        assert world.ask() == closed

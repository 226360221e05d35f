"""The loadbalancer stores since when a namespace has a host, and closes what it cannot trust."""

import json
import time

import pytest
from msgspec.structs import replace

from cilia.contracts.policies import ChangeAction
from cilia.model.balancing.parse import parse_objects
from cilia.model.gateway.matching.decision import Request, decide
from laboratory.balancing.manifests import address_pool
from services.loadbalancer.changes.plan import plan_objects
from services.loadbalancer.gateways.services import plan_service
from tests.unit.loadbalancer.world import KEYS, finish, text_of
from tests.unit.model.gateway.world import SHARED, authority, gateway, ingress, route, service, tls_policy

MODE = "ingress.cilium.io/loadbalancer-mode"


def shared(name, host="a.test", **fields):
    return ingress(name, host, annotations={MODE: "shared"}, **fields)


def plan(world, *documents):
    now_ns = time.time_ns()
    desired = {each.spec.key: replace(each, applied_ns=now_ns) for each in parse_objects(text_of(*documents))}
    return finish(plan_objects(world.config, desired, world.cache))


def apply(world, *documents):
    for each in documents:
        world.write(plan(world, each).writes)
        finish(world.cache.gateways.recompute())


def ask(world, name=SHARED):
    """Return the decision for a.test, which a replica that starts now must share."""
    finish(world.cache.gateways.recompute())
    finish((restarted := world.restarted()).gateways.recompute())
    assert restarted.gateways.parts == world.cache.gateways.parts
    parts = {key.name: part.value for key, part in restarted.gateways.parts.items() if key.gateway == name}
    return decide(parts, Request(80, "a.test"))


@pytest.mark.parametrize(
    "older",
    [
        shared("other/i", "b.test"),
        shared("other/i", "b.test", more="tls: [{hosts: ['*.test'], secretName: cert}]"),
        ingress("other/i", annotations={MODE: "dedicated"}),
    ],
)
@pytest.mark.parametrize("host", ["a.test", "*.test"])
def test_edit_of_an_older_ingress_takes_no_host_over(world, older, host):
    apply(world, older, shared("shop/i"), shared("other/i", host))
    assert ask(world).route.source == "Ingress/shop/i"


@pytest.mark.parametrize("host", ["a.test", "*.test"])
def test_namespace_keeps_its_host_when_it_replaces_its_ingress_while_another_waits(world, host):
    apply(world, shared("shop/i", host), shared("other/i"), shared("shop/next"), shared("shop/next", path="/new"))
    world.delete("Ingress/shop/i")
    apply(world, shared("shop/next"))
    assert ask(world).route.source == "Ingress/shop/next"
    assert plan(world, shared("shop/next")).changes[0].action is ChangeAction.UNCHANGED


def test_dry_run_claims_no_host(world):
    plan(world, shared("other/i"))
    apply(world, shared("shop/i"), shared("other/i"))
    assert ask(world).route.source == "Ingress/shop/i"
    assert "belongs to the namespace shop" in "".join(plan(world, shared("other/j")).warnings)


def test_ingress_that_release_0_4_stored_has_its_hosts_since_its_creation(world):
    apply(world, shared("other/i"), shared("shop/i"))
    for name, created_seconds in (("other/i", 2000), ("shop/i", 1000)):
        key = KEYS.stored_object("loadbalancer", f"Ingress/{name}")
        world.write({key: [*json.loads(world.records[key].value)[:11], created_seconds]})
    apply(world, shared("shop/i", more="tls: []"), shared("other/i", more="tls: []"))
    assert ask(world).route.source == "Ingress/shop/i"


def test_unreadable_backend_tls_policy_closes_the_backends_of_its_namespace(world):
    apply(world, service(), authority(), tls_policy("p"), gateway(), route())
    world.write({KEYS.stored_object("loadbalancer", "BackendTLSPolicy/default/p"): b"damaged"})
    assert ask(world, "default/cilium-gateway-web").rule.backends[0].upstream is None
    world.delete("BackendTLSPolicy/default/p")
    assert ask(world, "default/cilium-gateway-web").rule.backends[0].upstream


@pytest.mark.parametrize(("cidr", "is_closed"), [("10.9.0.0/24", False), ("11.9.0.0/24", True)])
def test_internal_ingress_is_closed_if_its_pool_has_public_addresses(world, cidr, is_closed):
    found = ingress(annotations={"networking.gke.io/load-balancer-type": "Internal"})
    apply(world, address_pool("only", blocks=[{"cidr": cidr}]), service(), found)
    world.write(finish(plan_service(world.config, name := "default/cilium-ingress-i", world.cache.gateways)).writes)
    assert ("asks for an internal load balancer" in ask(world, name).rule.problem) == is_closed

"""Compares the resolver with a fresh one and with a naive matcher, and bounds a change's cost."""

import json
from cProfile import Profile
from random import Random

import pytest
from msgspec.structs import replace

from cilia.model.balancing.parse import parse_objects
from cilia.model.gateway.inputs import GatewaySettings, PortFacts, SecretFacts, ServiceFacts, Serving
from cilia.model.gateway.matching.decision import decide
from cilia.model.gateway.resolver import Resolver
from laboratory.gateway.random_routes import CLASS, GATEWAY, generate, naive_match, random_request
from laboratory.gateway.resolving import parts_of, resolve
from tests.unit.model.gateway.world import (
    CA_REFS,
    HTTP,
    HTTPS,
    SHARED,
    World,
    authority,
    gateway,
    grant,
    ingress,
    make,
    route,
    tls_policy,
)

SETTINGS = GatewaySettings(ingress_mode="shared")


def parse(found):
    return parse_objects(json.dumps(found), is_imported=True)[0].spec


def list_inputs():
    selected = "{namespaces: {from: Selector, selector: {matchLabels: {a: b}}}}"
    objects = [
        CLASS,
        gateway(more=f"allowedListeners: {selected}"),
        gateway(f"{HTTP[:-1]}, allowedRoutes: {selected}}}"),
        gateway(HTTPS, f"tls: {{frontend: {{default: {{validation: {{{CA_REFS}}}}}}}}}"),
        *(make("ListenerSet", name, f"parentRef: {{name: web}}, listeners: [{HTTPS}]") for name in ("web", "b")),
        *(make("Namespace", name, labels={"a": "b"}) for name in ("default", "other")),
        *(route(), route(name="other/r"), route(name="s", parent="kind: ListenerSet")),
        route("backendRefs: [{name: app, namespace: other, port: 80}]"),
        *(grant("HTTPRoute", "Service"), authority(), tls_policy("p"), tls_policy("q")),
        *(
            ingress(name, host, more="tls: [{secretName: cert}]")
            for name in ("i", "other/i")
            for host in ("a.test", "*.test", "")
        ),
        *(ingress(name, "*.test", annotations={"ingress.cilia.io/allowed-namespaces": "other"}) for name in "ij"),
        ingress("other/j", "b.test", more="defaultBackend: {service: {name: app, port: {number: 80}}}"),
        ingress("third/i", "*.test", annotations={"ingress.cilium.io/tls-passthrough": "enabled"}),
        tls_policy("q", target="sectionName: other"),
        ingress(annotations={"ingress.cilium.io/loadbalancer-mode": "dedicated"}),
    ]
    facts = ServiceFacts((PortFacts(80, "main"),), ("192.0.2.1",))
    return [
        *((set_object, each.key, each) for each in map(parse, objects)),
        *((Resolver.set_service, name, facts) for name in ("default/app", "other/app", GATEWAY, SHARED)),
        *((Resolver.set_secret, name, SecretFacts()) for name in ("default/cert", "other/cert")),
        (Resolver.set_serving, GATEWAY, Serving(True, refused=(("HTTPRoute/default/r", "too big"),))),
    ]


def set_object(resolver, key, found):
    if found:
        resolver.put(found)
    else:
        resolver.delete(key)


def test_changes_add_up_to_the_result_from_scratch_in_any_order():
    rng, inputs, current, tables = Random(1), list_inputs(), {}, ({}, {}, {})
    resolver = Resolver(SETTINGS, lambda name: current.get((Resolver.set_service, name)))
    for _ in range(300):
        for setter, key, value in rng.choices(inputs, k=rng.randint(1, 4)):
            current[setter, key] = value if rng.random() < 0.75 else None
            setter(resolver, key, current[setter, key])
        changes, fresh = resolver.flush(), Resolver(SETTINGS)
        for table, rows in zip(tables, (changes.parts, changes.workloads, changes.statuses), strict=True):
            assert all(table.pop(key, None) != row for key, row in rows.items())
            table.update({key: row for key, row in rows.items() if row})
        for (setter, key), value in rng.sample(list(current.items()), len(current)):
            setter(fresh, key, value)
        fresh.flush()
        assert tables == (fresh.parts, fresh.workloads, fresh.statuses)
    for setter, key in current:
        setter(resolver, key, None)
    resolver.flush()
    assert resolver.parts == resolver.workloads == resolver.statuses == {}
    assert not resolver.needs_service("default/app")


@pytest.mark.parametrize("found", [route(), ingress()])
def test_new_route_costs_the_same_among_few_and_many(found):
    def count_calls(size):
        world, spec = World(gateway(), tls_policy("p"), authority(), settings=SETTINGS), parse(found)
        for index in range(size):
            world.put(replace(spec, name=f"r{index}"))
        world.flush()
        with Profile() as profile:
            world.put(spec)
            assert len(world.flush().parts) == 1
        return sum(each.callcount for each in profile.getstats())

    assert count_calls(300) < count_calls(3) + 100


def test_resolver_and_matcher_agree_with_a_naive_matcher_on_random_routes():
    rng, routed = Random(2), 0
    for _ in range(30):
        scene = generate(rng)
        parts = parts_of(resolve(scene.text), GATEWAY)
        for request in (random_request(rng) for _ in range(50)):
            rule = decide(parts, request).rule
            assert (rule and rule.backends[0].upstream.service.partition("/")[2]) == naive_match(scene, request)
            routed += rule is not None
    assert 500 < routed < 1400

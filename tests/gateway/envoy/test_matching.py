"""Envoy, the matcher and a naive matcher choose the same rule."""

from random import Random

import pytest

from cilia.contracts.gateway_routes import Match, MatchType, NamedMatch
from cilia.model.gateway.matching.decision import Request, decide
from laboratory.gateway.random_routes import GATEWAY, generate, naive_match, random_request
from laboratory.gateway.resolving import parts_of, resolve
from tests.gateway.envoy.parts import listener, route, rule


@pytest.fixture(autouse=True, params=["virtual hosts", "one virtual host"])
def layout(request, monkeypatch):
    if request.param == "one virtual host":
        monkeypatch.setattr("services.gateway.resources.hosts.MAX_COPIES", -1)


async def check(gateway, parts, request, expected):
    decision = decide(parts, request)
    predicted = decision.rule.backends[0].upstream.service.partition("/")[2] if decision.rule else decision.status
    served = await gateway.result(request.path, request.host, method=request.method, headers=request.headers)
    assert served == predicted == expected, request


async def test_random_routes_send_requests_where_the_naive_matcher_does(gateway):
    rng, parts, servers = Random(0), {}, {}
    for _ in range(20):
        scene = generate(rng, gateway.port)
        before, parts, backends = parts, parts_of(resolve(scene.text), GATEWAY), {}
        for each in scene.routes:
            for name in (written["backendRefs"][0]["name"] for written in each["spec"]["rules"]):
                servers[name] = servers.get(name) or await gateway.start(name)
                backends[f"{each['metadata']['namespace']}/{name}", 80, False] = [servers[name]]
        await gateway.update(dict.fromkeys(before) | parts, backends)
        for _ in range(40):
            request = random_request(rng, gateway.port)
            await check(gateway, parts, request, naive_match(scene, request) or 404)
    assert len(gateway.received) > 300


async def test_less_specific_hosts_and_then_fallbacks_get_what_a_host_leaves(gateway):
    await gateway.add_backends("exact", "label", "wide", "any", "fallback")
    conditions = Match(headers=(NamedMatch("host", "q.*", MatchType.REGEX),), query=(NamedMatch("q", "a%20b"),))
    parts = {
        "web": listener(gateway.port),
        "closed": listener(gateway.port, hostname="closed.test", is_closed=True),
        "0": route(rule("/exact", "exact"), hosts=["a.test", "a.b.test", "closed.test"]),
        "1": route(rule("/", "label"), hosts=["*.test"], has_one_label_wildcards=True),
        "2": route(rule("/wide", "wide"), hosts=["*.test"]),
        "3": route(rule("/any", "any"), rule(conditions, "any")),
        "4": route(rule("/", "fallback"), hosts=["a.b.test"], is_fallback=True),
    }
    await gateway.update(parts)
    for host, path, expected in (
        ("A.test.:81", "/exact", "exact"),
        ("A.test:81", "/any", "label"),
        ("a.test", "/wide", "wide"),
        ("a.b.test:81", "/wide", "wide"),
        ("a.b.test", "/any", "any"),
        ("a.b.test", "/exactly", "fallback"),
        ("c.b.test", "/", 404),
        ("test", "/wide", 404),
        ("closed.test", "/exact", 404),
        ("query", "/?q=a%20b&q=c", "any"),
        ("query", "/?q=c&q=a%20b", 404),
    ):
        await check(gateway, parts, Request(gateway.port, host, path), expected)


async def test_fenced_host_gets_only_the_less_specific_routes_of_its_tenants(gateway):
    await gateway.add_backends("own", "wide", "any", "fallback")
    parts = {
        "web": listener(gateway.port),
        "0": route(rule("/own", "own"), hosts=["a.test"], source="Ingress/shop/a"),
        "1": route(rule("/", "wide"), hosts=["*.test"], source="Ingress/other/b", has_one_label_wildcards=True),
        "2": route(rule("/any", "any"), source="Ingress/friend/c"),
        "3": route(rule("/", "fallback"), source="Ingress/other/d", is_fallback=True),
        "4": route(hosts=["a.test"], source="", tenants=("friend", "shop")),
        "5": route(hosts=["bare.test"], source="", tenants=("shop",)),
        "6": route(hosts=["*.shop.test"], source="", tenants=("shop",)),
        "7": route(rule("/own", "own"), hosts=["open.shop.test"], source="Ingress/friend/a"),
    }
    await gateway.update(parts)
    for host, path, expected in (
        ("a.test", "/own", "own"),
        ("A.test.:81", "/login", 404),
        ("a.test", "/any", "any"),
        ("bare.test", "/any", 404),
        ("b.shop.test", "/any", 404),
        ("open.shop.test", "/own", "own"),
        ("open.shop.test", "/login", "fallback"),
        ("b.test", "/login", "wide"),
        ("unknown", "/login", "fallback"),
    ):
        await check(gateway, parts, Request(gateway.port, host, path), expected)
    await gateway.update({"4": None, "5": None})
    del parts["4"], parts["5"]
    for host in ("a.test", "bare.test"):
        await check(gateway, parts, Request(gateway.port, host, "/login"), "wide")

"""One value of a repeated header does not choose a route, even if Envoy drops its switch."""

import asyncio

import pytest

from cilia.contracts.gateway_routes import Match, MatchType, NamedMatch
from laboratory.kubernetes.binaries import CACHE
from services.gateway.resources import startup
from tests.gateway.envoy import harness
from tests.gateway.envoy.parts import route, rule

ROLE, TEAM = NamedMatch("role", "user"), NamedMatch("team", "[a-c,]+", MatchType.REGEX)


@pytest.mark.parametrize(("version", "has_switch"), [("1.37", True), ("1.39", False), ("1.40", True), ("1.40", False)])
async def test_repeated_header_reaches_a_backend_only_if_its_joined_values_match(monkeypatch, version, has_switch):
    monkeypatch.setattr(harness, "envoy_path", lambda: max(CACHE.glob(f"envoy-{version}.*/envoy/_bin/envoy")))
    if not has_switch:
        monkeypatch.setattr(startup, "_RUNTIME", {})

    async def ask(path, *lines):
        request = "\r\n".join((f"GET {path} HTTP/1.1", "host: a.test", *lines, "", ""))
        return (await asyncio.to_thread(gateway._exchange, request.encode())).result

    async with harness.run_gateway() as gateway:
        one, two = Match("/one", headers=(ROLE,)), Match("/two", headers=(ROLE, TEAM))
        await gateway.serve(route(rule(one, "a"), rule(two, "a"), rule("/", "b")))
        other = "b" if has_switch else 400
        assert [await ask("/one", "role: user"), await ask("/one", "role: admin")] == ["a", "b"]
        assert await ask("/one", "role: user", "role: admin") == other
        assert await ask("/one", "role: admin", "role: user") == other
        assert await ask("/two", "role: user", "team: a", "team: z") == other
        assert await ask("/two", "role: user", "team: a", "team: b") == "a"
        assert await ask("/", "role: user", "role: admin") == "b"

"""What a rule does with a request."""

import asyncio
from collections import Counter

from cilia.contracts.gateway_routes import Cors, HeaderChanges, PathChange, RequestMirror, RequestRedirect, Retry
from laboratory.programs.servers import free_port
from tests.gateway.envoy.parts import backend, route, rule


async def test_header_changes_are_literal_and_a_backend_overrides_its_rule(gateway):
    text = '100% %REQ(cookie)% %% \\1 %PER_REQUEST_STATE(a)% %UPSTREAM_METADATA(["a", "b"])% %'
    first = HeaderChanges((("X-Text", text), ("x-own", "rule"), ("x-gone", "1")), (("x-list", "2"),), ("X-Secret",))
    second = HeaderChanges((("X-Own", "backend"), ("Host", "inner.test")), (("x-list", "3"),), ("x-gone",))
    back = HeaderChanges((("x-text", text),), remove=("server",))
    await gateway.serve(
        route(rule("/", backend("a", request_headers=second), request_headers=first, response_headers=back))
    )
    response = await gateway.ask(headers={"x-text": "old", "x-list": "1", "x-secret": "1"})
    expected = {
        "x-text": text,
        "x-own": "backend",
        "x-list": "1,2,3",
        "host": "inner.test",
        "x-gone": None,
        "x-secret": None,
    }
    assert {name: response.seen.get(name) for name in expected} == expected
    assert (response.headers["x-text"], response.headers["server"]) == (text, None)


async def test_rewrites_and_redirects_replace_whole_segments_literally_and_keep_the_query(gateway):
    cases = [
        ("/foo", PathChange("/xyz", True), "/foo/bar", "/xyz/bar"),
        ("/foo/", PathChange("/xyz/", True), "/foo/bar", "/xyz/bar"),
        ("/foo", PathChange("/xyz", True), "/foo", "/xyz"),
        ("/foo", PathChange("/xyz", True), "/foo/", "/xyz/"),
        ("/foo", PathChange("", True), "/foo/bar", "/bar"),
        ("/foo", PathChange("/", True), "/foo", "/"),
        ("/", PathChange("/xyz", True), "/bar", "/xyz/bar"),
        ("/a+(b-~", PathChange("/", True), "/a+(b-~/c", "/c"),
        ("/%7Efoo", PathChange("/\\1$1%20", True), "/~foo/c", "/\\1$1%20/c"),
        ("/foo", PathChange("/\\0$1%20"), "/foo/bar", "/\\0$1%20"),
    ]
    await gateway.serve()
    for prefix, change, sent, expected in cases:
        redirect = rule(prefix, redirect=RequestRedirect(scheme="http", path=change))
        await gateway.update({"0": route(rule(prefix, "a", path=change)), "1": route(redirect, hosts=["r.test"])})
        assert (await gateway.ask(sent + "?q=/1")).seen["path"] == expected + "?q=/1"
        assert (await gateway.ask(sent + "?q=/1", "r.test")).headers["location"] == f"http://r.test{expected}?q=/1"


async def test_redirect_port_follows_the_filter_then_its_scheme_then_the_listener(gateway):
    cases = [
        (RequestRedirect(301, "https"), "a.test", "https://a.test"),
        (RequestRedirect(302, "https"), "a.test:8080", "https://a.test:443"),
        (RequestRedirect(303, "https", "b.test"), "a.test:8080", "https://b.test"),
        (RequestRedirect(307, "https", port=8443), "[::1]:8080", "https://[::1]:8443"),
        (RequestRedirect(308, hostname="b.test"), "a.test", f"http://b.test:{gateway.port}"),
        (RequestRedirect(302, hostname="b.test", port=80), "a.test:8080", "http://b.test"),
    ]
    await gateway.serve(*(route(rule(f"/{index}", redirect=each[0])) for index, each in enumerate(cases)))
    for index, (redirect, host, expected) in enumerate(cases):
        response = await gateway.ask(f"/{index}", host)
        assert (response.status, response.headers["location"]) == (redirect.status, f"{expected}/{index}")


async def test_each_backend_gets_its_share_and_mirrors_a_part_of_it(gateway):
    mirrored = backend("a", 2, mirrors=(RequestMirror(backend("copy").upstream, 500_000),))
    await gateway.add_backends("copy")
    await gateway.serve(route(rule("/", backend(None), "empty", backend("b", 0), mirrored), rule("/none")))
    counts = Counter([await gateway.result() for _ in range(400)])
    counts["copy"] = gateway.received.count(("copy", "/"))
    expected = {500: 100, 503: 100, "a": 200, "copy": 100}
    assert counts.keys() == expected.keys()
    assert all(abs(counts[each] - expected[each]) < 50 for each in expected), counts  # five standard deviations
    assert await gateway.result("/none") == 500


async def test_cors_answers_preflights_and_marks_only_allowed_origins(gateway):
    cors = Cors(("https://*.b.test", "https://c.test:443"), ("*",), ("*",), ("x-a", "x-b"), True, 60)
    await gateway.serve(route(rule("/", "a", cors=cors), rule("/all", "a", cors=Cors(("*",))), rule("/none", "b")))

    async def access(origin, method="OPTIONS", path="/"):
        headers = {"origin": origin, "access-control-request-method": "PUT", "access-control-request-headers": "x-c"}
        response = await gateway.ask(path, method=method, headers=headers)
        found = response.headers.items()
        return response.result, {key.removeprefix("access-control-"): value for key, value in found if "access" in key}

    for origin in ("https://x.y.b.test", "https://c.test"):
        simple = {"allow-origin": origin, "allow-credentials": "true", "expose-headers": "x-a, x-b"}
        assert await access(origin, "GET") == ("a", simple)
        assert await access(origin) == (200, simple | {"allow-methods": "PUT", "allow-headers": "x-c", "max-age": "60"})
    for origin in ("https://b.test", "https://x.bxtest", "https://x.b.test.other", "http://c.test"):
        status, preflight = await access(origin)
        assert (status, preflight.get("allow-origin"), await access(origin, "GET")) == (200, None, ("a", {}))
    assert await access("http://d.test:1", "GET", "/all") == ("a", {"allow-origin": "http://d.test:1"})
    assert await access("https://c.test", path="/none") == ("b", {})


async def test_either_timeout_gives_504_without_a_retry(gateway):
    await gateway.serve(route(rule("/all", "a", timeout_ms=500), rule("/try", "a", backend_timeout_ms=500)))
    assert await asyncio.gather(*(gateway.result(f"/{each}?times=1&sleep=9") for each in ("all", "try"))) == [504, 504]


async def test_a_request_that_reached_a_backend_is_repeated_only_if_idempotent(gateway):
    await gateway.serve(route(rule("/", "a")))
    assert await gateway.result("/get?times=1") == "a"
    assert await gateway.result("/status?times=1&status=503") == 503
    for method in ("POST", "PATCH"):
        assert await gateway.result(f"/{method}?times=1", method=method, headers={"x-envoy-retry-on": "reset"}) == 503


async def test_a_post_goes_to_another_endpoint_if_one_refuses_connections(gateway):
    await gateway.serve(route(rule("/", "c")))
    await gateway.update(backends={("ns/c", 80, False): [await gateway.start("c"), ("127.0.0.1", free_port(), 1)]})
    assert {await gateway.result(method="POST") for _ in range(10)} == {"c"}


async def test_a_rule_with_retries_repeats_its_codes_and_timeouts_up_to_its_attempts(gateway):
    await gateway.serve(route(rule("/", "a", retry=Retry(2, (500,), 10), backend_timeout_ms=1000), rule("/plain", "a")))
    expected = {
        "/?status=500&times=2": "a",
        "/?status=500&times=3": 500,
        "/?status=503&times=1": 503,
        "/?status=200&times=1&sleep=9": "a",
        "/plain?status=500&times=1": 500,
    }
    assert {path: await gateway.result(path) for path in expected} == expected

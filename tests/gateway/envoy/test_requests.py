"""What a gateway accepts from clients, and what it passes on."""

import asyncio
import random
import socket
import ssl
from contextlib import closing

import aiohttp
import pytest
from google.protobuf.wrappers_pb2 import StringValue
from grpclib.client import Channel, UnaryUnaryMethod
from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError
from grpclib.server import Server

from cilia.contracts.gateway_routes import HeaderChanges, Match, MatchType
from cilia.contracts.gateways import GatewayOptions
from cilia.model.gateway.matching.paths import normalise_target, target_problem
from laboratory.programs.servers import free_port
from tests.gateway.envoy.parts import backend, listener, route, rule
from tests.proxy.resources.certificates import CA


async def test_forwarded_headers_count_only_behind_a_trusted_hop(gateway):
    await gateway.serve(route(rule("/", "a")))
    names = "x-forwarded-for", "X_Forwarded_For", "x-forwarded-host", "forwarded", "x-real-ip", "x-envoy-anything"
    headers = dict.fromkeys(names, "192.0.2.1") | {"x-forwarded-proto": "https", "api_key": "1"}
    seen = (await gateway.ask(host="a.test:81", headers=headers)).seen
    del seen["x-request-id"]
    client = {"x-forwarded-for": "127.0.0.1", "x-envoy-external-address": "127.0.0.1", "x-forwarded-proto": "http"}
    assert seen == client | {"path": "/", "host": "a.test:81", "api_key": "1"}
    await gateway.update({"": GatewayOptions("", trusted_hops=1)})
    seen = (await gateway.ask(headers=headers)).seen
    assert [seen[each] for each in client] == ["192.0.2.1,127.0.0.1", "192.0.2.1", "https"]
    assert "x-envoy-anything" not in seen


async def test_the_proxy_protocol_names_the_client_and_is_then_required(gateway):
    await gateway.update({"": GatewayOptions("", expects_proxy_protocol=True)})
    await gateway.serve(route(rule("/", "a")))
    reader, writer = await asyncio.open_connection("127.0.0.1", gateway.port)
    with closing(writer):
        writer.write(b"PROXY TCP4 192.0.2.1 192.0.2.2 1 80\r\nGET / HTTP/1.0\r\n\r\n")
        assert b'"x-forwarded-for": "192.0.2.1"' in await reader.read()
    assert await gateway.result() == 0


async def test_paths_are_normalised_as_the_matcher_says_and_keep_harmless_escaped_slashes(gateway):
    await gateway.serve(route(rule("/", "a")))

    async def received(path):
        response = await gateway.ask(path)
        return response.seen["path"] if response.status == 200 else response.status

    expected = {
        "/projects/a%2Fb/@c%2fd?e=/../": "/projects/a%2Fb/@c%2fd?e=/../",
        "/compare/a..b%2Fc": "/compare/a..b%2Fc",
        "//a/%2e%2e/%62": "/b",
        "/a/..%2Fb": 400,
        "/a%5c%2e%2e/b": 400,
    }
    assert {path: await received(path) for path in expected} == expected
    rng = random.Random(1)
    pieces = "/", "/", "/", ".", "..", "a", "%2e", "%2F", "%5c", "\\", ";", "%41", "%", "?", "%00", "{", "%c3%a9"
    paths = ["/" + "".join(rng.choices(pieces, k=rng.randrange(7))) for _ in range(500)]
    expected = {path: 400 if target_problem(path) else normalise_target(path) for path in paths}
    assert {path: await received(path) for path in paths} == expected


async def test_clients_and_backends_may_have_different_address_families(gateway):
    await gateway.add_backends("six", address="::1")
    await gateway.serve(route(rule("/", "a"), rule("/six", "six")))
    assert (await gateway.result(address="::1"), await gateway.result("/six")) == ("a", "six")


async def test_an_offered_upgrade_to_tls_or_h2c_is_ignored(gateway):
    await gateway.serve(route(rule("/", "a")))
    for protocol in ("TLS/1.2", "h2c"):
        assert await gateway.result(headers={"connection": "upgrade", "upgrade": protocol}) == "a"


async def test_a_rule_that_envoy_would_reject_affects_no_other_even_after_a_restart(gateway):
    await gateway.serve(
        route(rule(Match("(?=a)", MatchType.REGEX), "a")),
        route(rule("/header", "a", request_headers=HeaderChanges(set=(("x", "a\nb"),)))),
        route(rule("/host", "a", request_headers=HeaderChanges(remove=("Host",)))),
        route(rule(Match("/v1/[0-9a-z-]{36}/x", MatchType.REGEX), "a")),
    )
    await gateway.update({"later": route(rule("/", "b"))})
    await gateway.restart()
    assert gateway.translator.refused.keys() == {"0", "1", "2"}
    assert [await gateway.result(each) for each in ("/header", "/host", f"/v1/{'a' * 36}/x", "/")] == [
        500,
        500,
        "a",
        "b",
    ]


class Echo:
    def __mapping__(self):
        return {"/Echo/Say": Handler(self.say, Cardinality.UNARY_UNARY, StringValue, StringValue)}

    async def say(self, stream):
        await stream.send_message(await stream.recv_message())


async def test_grpc_works_with_and_without_tls_and_an_invalid_backend_is_unavailable(gateway):
    server = await gateway.stack.enter_async_context(Server([Echo()]))
    await server.start(sock=(bound := socket.create_server(("127.0.0.1", 0))))
    gateway.stack.push_async_callback(gateway.restart)  # ends Envoy's connection to the server
    rules, secure = (rule("/Echo", backend("echo", protocol="http2")), rule("/Bad", backend(None))), free_port()
    listeners = {"web": listener(gateway.port), "tls": listener(secure, "HTTPS", "", "ns/good")}
    routes = {f"on-{each}": route(*rules, on=each, source="grpcroute/ns/echo") for each in listeners}
    await gateway.update(listeners | routes, {("ns/echo", 80, False): [(*bound.getsockname(), 1)]})
    (context := CA.tls(ssl.PROTOCOL_TLS_CLIENT)).set_alpn_protocols(["http/1.1", "h2"])
    for port, tls in ((gateway.port, None), (secure, context)):
        async with Channel("127.0.0.1", port, ssl=tls) as channel:
            message = StringValue(value="x" * 1_000_000)
            assert await UnaryUnaryMethod(channel, "/Echo/Say", StringValue, StringValue)(message) == message
            for method, status in (("/Bad/Say", Status.UNAVAILABLE), ("/None/Say", Status.UNIMPLEMENTED)):
                with pytest.raises(GRPCError) as caught:
                    await UnaryUnaryMethod(channel, method, StringValue, StringValue)(StringValue())
                assert caught.value.status is status


async def test_grpc_web_is_translated_only_for_an_http2_backend(gateway):
    server = await gateway.stack.enter_async_context(Server([Echo()]))
    await server.start(sock=(bound := socket.create_server(("127.0.0.1", 0))))
    gateway.stack.push_async_callback(gateway.restart)  # ends Envoy's connection to the server
    await gateway.update(backends={("ns/echo", 80, False): [(*bound.getsockname(), 1)]})
    await gateway.serve(route(rule("/Echo", backend("echo", protocol="http2")), rule("/", "a")))
    headers, frame = {"content-type": "application/grpc-web+proto"}, b"\0\0\0\0\3\n\1x"
    async with aiohttp.request("POST", f"http://127.0.0.1:{gateway.port}/Echo/Say", data=frame, headers=headers) as got:
        body = await got.read()
    assert (body[: len(frame)], b"grpc-status:0" in body) == (frame, True)
    assert headers.items() <= (await gateway.ask(method="POST", headers=headers)).seen.items()

"""TCP, TLS and UDP routes, and connections that outlive changes."""

import asyncio
import socket
import ssl
from collections import Counter

import aiohttp

from cilia.contracts.gateways import PROBE_PORT
from laboratory.programs.servers import free_port
from tests.gateway.envoy.harness import DRAIN_SECONDS
from tests.gateway.envoy.parts import backend, listener, route, rule
from tests.proxy.resources.certificates import CA, serving


def stream(name, weight=1):
    return backend(name, weight, "tcp")


async def test_the_oldest_tcp_route_divides_connections_and_closes_its_invalid_share(gateway):
    await gateway.add_backends("a", "b")
    await gateway.update({"web": listener(gateway.port, "TCP")})
    assert await gateway.result() == 0
    oldest = route(rule("/", stream("a", 3), stream(None), stream("b", 0)))
    await gateway.update({"new": route(rule("/", stream("b")), created_seconds=1), "old": oldest})
    counts = Counter([await gateway.result() for _ in range(200)])
    assert counts.keys() == {"a", 0}
    assert 120 < counts["a"] < 180
    await gateway.update({"old": None})
    assert await gateway.result() == "b"


async def test_one_port_passes_through_and_terminates_tls_by_server_name(gateway):
    await gateway.add_backends("plain")
    await gateway.add_backends("exact", "wide", tls=serving("a.test"))
    parts = {
        "web": listener(gateway.port, "TLS", "*.test"),
        "ends": listener(gateway.port, "TLS", "ends.w.test", "ns/good"),
        "empty": listener(gateway.port, "TLS", "empty.w.test"),
        "0": route(rule("/", stream("wide")), hosts=["*.w.test", "empty.w.test"]),
        "1": route(rule("/", stream("exact")), hosts=["a.w.test"]),
        "2": route(rule("/", stream("plain")), hosts=["ends.w.test"], on="ends"),
    }
    await gateway.update(parts)
    expected = {
        "a.w.test": "exact",
        "b.c.w.test": "wide",
        "ends.w.test": "plain",
        "empty.w.test": 0,
        "w.test": 0,
        None: 0,
    }
    assert {name: await gateway.result(sni=name) for name in expected} == expected


async def test_udp_sessions_follow_the_weights_whatever_the_number_of_endpoints(gateway):
    loop = asyncio.get_running_loop()

    def bind(port=0):
        bound = gateway.stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        bound.setblocking(False)
        bound.bind(("127.0.0.1", port))
        return bound

    def endpoint(name, port=0):
        def respond():
            data, sender = bound.recvfrom(9000)
            bound.sendto(name + data, sender)

        loop.add_reader(bound := bind(port), respond)
        gateway.stack.callback(loop.remove_reader, bound)
        return *bound.getsockname(), 1

    endpoint(b"-", PROBE_PORT)  # counts the datagrams that a replica's kernel drops
    shares = backend("a", 7, "udp"), backend("b", 2, "udp"), backend(None)
    await gateway.update({"web": listener(gateway.port, "UDP"), "0": route(rule("/", *shares))})
    await gateway.update(
        backends={("ns/a", 80, True): [endpoint(b"a")], ("ns/b", 80, True): [endpoint(b"b"), endpoint(b"b")]}
    )
    counts = Counter()
    for _ in range(100):
        (client := bind()).sendto(bytes(4000), ("127.0.0.1", gateway.port))
        response = await asyncio.wait_for(loop.sock_recv(client, 9000), 20)
        counts[response.removesuffix(bytes(4000))] += 1
    assert all(abs(counts[name] - share) <= 3 for name, share in ((b"a", 70), (b"b", 20), (b"-", 10))), counts


async def test_open_connections_survive_changes_of_routes_weights_keys_and_other_listeners(gateway, monkeypatch):
    monkeypatch.setattr("services.gateway.delivery.LINGER_SECONDS", 0)
    await gateway.add_backends("a", "b")
    secure, tcp, client = free_port(), free_port(), CA.issue("client")

    def parts(to, secret):
        authorities = (CA.trust["ca.crt"] + CA.issue(to)["tls.crt"]).decode()
        return {
            "web": listener(gateway.port),
            "https": listener(secure, "HTTPS", "a.test", secret, client_authorities=authorities),
            "tls": listener(secure, "TLS", "", secret),
            "tcp": listener(tcp, "TCP"),
            f"other-{to}": listener(secure, "HTTPS", f"{to}.other", secret),
            f"plain-{to}": listener(gateway.port, "HTTP", f"{to}.other"),
            f"named-{to}": route(rule("/", stream("b")), on="tls", hosts=[f"{to}.named"]),
            **{f"on-{each}": route(rule("/", to), on=each) for each in ("web", "https")},
            **{f"on-{each}": route(rule("/", stream(to)), on=each) for each in ("tls", "tcp")},
        }

    await gateway.update(parts("a", "ns/good"))
    targets = (gateway.port, None), (secure, "a.test"), (secure, "b.test"), (tcp, None)
    context = CA.tls(ssl.PROTOCOL_TLS_CLIENT, client)
    async with aiohttp.ClientSession(headers={"host": "a.test"}) as session:
        held = [
            await session.ws_connect(f"{'wss' if sni else 'ws'}://127.0.0.1:{port}", ssl=context, server_hostname=sni)
            for port, sni in targets
        ]
        await gateway.update(
            parts("b", "ns/new") | {"other-a": None}, secrets={"ns/new": CA.issue("a.test"), "ns/good": None}
        )
        gateway.delivery.prune()
        await asyncio.sleep(DRAIN_SECONDS + 2)
        for each in held:
            await each.send_str("open")
            assert await each.receive_str() == "open"
            await each.close()
    assert [await gateway.result(port=port, sni=sni, certificate=client) for port, sni in targets] == ["b"] * 4


async def test_a_silent_request_outlasts_envoys_default_timeout_but_an_idle_backend_connection_is_closed(gateway):
    closed = asyncio.Event()

    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        await asyncio.sleep(15.5)
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        await reader.read()
        writer.close()
        closed.set()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        await gateway.update(backends={("ns/slow", 80, False): [(*server.sockets[0].getsockname(), 1)]})
        await gateway.serve(route(rule("/", "slow")))
        assert await gateway.result() == 204
        await asyncio.wait_for(closed.wait(), 5)

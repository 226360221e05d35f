"""A real Envoy keeps denied clients away from their backends, in each protocol."""

import asyncio
import socket
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress

import aiohttp
import pytest
from msgspec.structs import replace

from cilia.contracts.gateway_routes import BackendProtocol, Filters, RequestMirror, Upstream
from cilia.contracts.gateways import ListenerProtocol
from cilia.envoy.access_log import Action
from cilia.envoy.gateway_link import DeniedBackends
from cilia.envoy.gateway_log import parse_line
from laboratory.certificates import self_signed
from laboratory.wait import wait_until
from tests.gateway.replica.clients import load
from tests.gateway.replica.parts import WEB, listener, route

OTHER = Upstream("shop/other", 80)
NO_WEB, ONLY_WEB = DeniedBackends(("shop/web:80:tcp",)), DeniedBackends(("shop/web:80:tcp",), is_inverted=True)
A, B, C = "127.0.0.2", "127.0.0.3", "127.0.0.4"


async def status(client, path="/app", port=80, scheme="http", **headers):
    """Return the status of a request from an address; 0 if its connection is closed."""
    url = f"{scheme}://{'[::1]' if ':' in client else '127.0.0.1'}:{port}{path}"
    connector = aiohttp.TCPConnector(local_addr=(client, 0), ssl=False)
    try:
        async with aiohttp.ClientSession(connector=connector) as session, session.get(url, headers=headers) as response:
            return response.status
    except aiohttp.ClientConnectionError:
        return 0


def stream(protocol, port, upstream, *certificates):
    part = replace(listener(port, *certificates), protocol=protocol)
    return {f"l{port}": part, f"r{port}": route(f"r{port}", upstream, listeners=(f"l{port}",))}


async def test_http_client_gets_403_only_for_its_denied_backends(replica):
    replica.set_backends(OTHER, 8002)
    replica.deny({NO_WEB: [A, "::1"], ONLY_WEB: [B]})
    await replica.apply({"other": route("other", OTHER)})
    found = [[await status(client, path) for path in ("/app", "/other")] for client in (A, "::1", B, C)]
    assert found == [[403, 200], [403, 200], [200, 403], [200, 200]]
    assert await status(A, **{"X-Forwarded-For": C}) == 403

    def actions():
        heads = (parse_line(line).request.head for each in replica.logged for line in each.lines)
        return {(each.status, each.action) for each in heads}

    await wait_until(lambda: actions() == {(200, Action.ALLOW), (403, Action.DENY)})
    replica.deny({})
    await replica.apply({})
    assert [await status(A), await status(B, "/other")] == [200, 200]


async def test_request_is_denied_if_it_would_be_mirrored_to_a_denied_backend(replica):
    mirrored = route("app", OTHER)
    rule = replace(mirrored.rules[0], filters=Filters(mirrors=(RequestMirror(WEB),)))
    replica.set_backends(OTHER, 8002)
    replica.deny({NO_WEB: [A]})
    await replica.apply({"app": replace(mirrored, rules=(rule,))})
    assert [await status(A), await status(B)] == [403, 200]


async def test_changes_of_denied_clients_never_open_a_backend_or_fail_another_client(replica):
    replica.deny({NO_WEB: [A]})
    await replica.apply(stream(ListenerProtocol.TCP, 7000, replace(WEB, protocol=BackendProtocol.TCP)))

    async def both(client):
        return await status(client), await status(client, port=7000)

    async with (
        aiohttp.ClientSession() as session,
        session.ws_connect("ws://127.0.0.1:7000/") as websocket,
        load(lambda: both(A), clients=1) as denied,
        load(lambda: both(B), clients=1) as allowed,
    ):
        for number in range(40):
            replica.deny({DeniedBackends(("shop/web:80:tcp", f"shop/s{number // 2}:80:tcp")): [A, f"127.1.0.{number}"]})
            await replica.apply({})
            assert await both(f"127.1.0.{number}") == (403, 0)
        await websocket.send_str("still here")
        assert await websocket.receive_str() == "still here"
    assert (denied.keys(), allowed.keys()) == ({(403, 0)}, {(200, 200)})


async def test_tls_connection_of_a_denied_client_is_closed(replica):
    replica.set_secret("shop/tls", self_signed("a.test"))
    replica.deny({NO_WEB: [A]})
    await replica.apply(stream(ListenerProtocol.TLS, 443, replace(WEB, protocol=BackendProtocol.TCP), "shop/tls"))
    assert [await status(each, port=443, scheme="https") for each in (A, B)] == [0, 200]


async def test_datagrams_of_a_denied_client_are_dropped(replica):
    replica.set_backends(upstream := Upstream("shop/dns", 53, BackendProtocol.UDP), 5353)
    replica.deny({DeniedBackends(("shop/dns:53:udp",)): [A, "::1"]})
    await replica.apply(stream(ListenerProtocol.UDP, 53, upstream))
    with closing(socket.socket(type=socket.SOCK_DGRAM)) as server:
        server.bind(("127.0.0.1", 5353))
        server.settimeout(30)
        for client in (A, "::1", B):
            with socket.socket(socket.AF_INET6 if ":" in client else socket.AF_INET, socket.SOCK_DGRAM) as sender:
                sender.bind((client, 0))
                sender.sendto(client.encode(), ("::1" if ":" in client else "127.0.0.1", 53))
        assert await asyncio.to_thread(server.recv, 100) == B.encode()
        server.settimeout(0.5)
        with pytest.raises(TimeoutError):
            await asyncio.to_thread(server.recv, 100)


async def test_restarted_replica_denies_clients_without_its_agent(replica):
    replica.deny({NO_WEB: [A]})
    await replica.apply({})
    await replica.disconnect()
    replica.kill()
    replica.start()

    async def is_serving():
        assert await status(A) != 200
        return await status(B) == 200

    await wait_until(is_serving, seconds=60)
    assert await status(A) == 403


async def test_replica_takes_no_change_while_it_cannot_save_a_denial(replica, tmp_path):
    (tmp_path / "denials").write_text("not a directory")
    replica.set_backends(OTHER, 8002)
    replica.deny({DeniedBackends(("shop/other:80:tcp",)): [A]})
    replica.send({"other": route("other", OTHER)})
    await wait_until(lambda: "failed to save the clients' egress denials" in replica.link.status.obstacle)
    assert [await status(A, "/other"), await status(A)] == [404, 200]
    (tmp_path / "denials").unlink()
    await replica.apply({})
    assert [await status(A, "/other"), await status(B, "/other")] == [403, 200]


async def test_backend_is_open_only_on_the_listeners_that_a_rule_names(replica):
    tcp = replace(WEB, protocol=BackendProtocol.TCP)
    replica.deny(
        {
            DeniedBackends((), False, ("80:tcp", "7000:tcp"), NO_WEB.backends): [A],
            DeniedBackends((), False, ("81:tcp", "7001:tcp", "80:udp"), (), True): [B],
            DeniedBackends(NO_WEB.backends, False, ("80:tcp", "7000:tcp"), (), True): [C],
        }
    )
    parts = stream(ListenerProtocol.TCP, 7000, tcp) | stream(ListenerProtocol.TCP, 7001, tcp)
    await replica.apply(parts | {"l81": listener(81), "r81": route("app", WEB, listeners=("l81",))})
    found = [[await status(client, port=port) for port in (80, 81, 7000, 7001)] for client in (A, B, C)]
    assert found == [[200, 403, 200, 0], [403, 200, 0, 200], [403, 403, 0, 0]]


@asynccontextmanager
async def websocket_of(client, port=80, path="/app"):
    """Yield a function that tells whether a WebSocket still works."""

    async def is_open():
        with suppress(ConnectionError):
            await websocket.send_str("still here")
        return (await websocket.receive()).data == "still here"

    url = f"ws://{'[::1]' if ':' in client else '127.0.0.1'}:{port}{path}"
    connector = aiohttp.TCPConnector(local_addr=(client, 0))
    async with aiohttp.ClientSession(connector=connector) as session, session.ws_connect(url) as websocket:
        yield is_open


async def test_open_streams_end_when_their_client_loses_the_backend(replica):
    replica.set_backends(OTHER, 8002)
    to_web, to_other = (replace(each, protocol=BackendProtocol.TCP) for each in (WEB, OTHER))
    await replica.apply(stream(ListenerProtocol.TCP, 7000, to_web) | stream(ListenerProtocol.TCP, 7001, to_other))
    async with AsyncExitStack() as stack:
        ends = (A, 80), ("::1", 80), (A, 7000), (A, 7001), (B, 80), (B, 7000)
        streams = [await stack.enter_async_context(websocket_of(*each)) for each in ends]
        replica.deny({NO_WEB: [A, "::1"]})
        await replica.apply({})
        assert [await is_open() for is_open in streams] == [False, False, False, True, True, True]


async def test_open_stream_survives_the_denial_of_a_new_or_unused_backend(replica):
    new = Upstream("shop/new", 80)
    replica.set_backends(OTHER, 8002)
    await replica.apply({"other": route("other", OTHER)})
    async with websocket_of(A) as is_open:
        replica.deny({DeniedBackends(("shop/other:80:tcp",)): [A]})
        await replica.apply({})
        replica.set_backends(new, 8001)
        replica.deny({ONLY_WEB: [A]})
        await replica.apply({"new": route("new", new)})
        assert [await is_open(), await status(A, "/other"), await status(A, "/new")] == [True, 403, 403]

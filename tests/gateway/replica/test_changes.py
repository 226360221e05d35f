"""Changes reach a real Envoy without a failed request, and a bad one affects only itself."""

import asyncio
import socket
import ssl
from contextlib import chdir

import aiohttp
from msgspec.structs import replace

from cilia.contracts.gateway_routes import BackendProtocol, Match, MatchType, Upstream
from cilia.contracts.gateways import ListenerProtocol
from laboratory.certificates import self_signed
from laboratory.wait import wait_until
from tests.gateway.replica.clients import get, is_ready, load, status_of
from tests.gateway.replica.parts import BASE, WEB, listener, route


async def ask_admin(directory, path):
    with chdir(directory):  # the full path may be too long for a socket
        connector = aiohttp.UnixConnector("admin.sock")
        async with aiohttp.ClientSession(connector=connector) as admin, admin.get(f"http://admin{path}") as response:
            return await response.text()


async def lacks_cluster(directory, service):
    await asyncio.sleep(0.5)
    return service not in await ask_admin(directory, "/clusters")


async def test_no_request_fails_while_routes_move_to_new_services(replica):
    number = 0
    async with load(lambda: status_of("/app")) as old, load(lambda: status_of(f"/new{number}"), clients=1) as new:
        for number in range(200):
            replica.set_backends(fresh := Upstream(f"shop/s{number}", 80), 8001 + number % 2)
            replica.set_backends(WEB, 8002 - number % 2)
            upstreams = [(fresh,), (fresh, WEB), (WEB, fresh)][number % 3]
            await replica.apply({"app": route("app", *upstreams), "new": route(f"new{number}", fresh)})
            assert await get(f"/new{number}") == (200, str(8001 + number % 2))
    assert old.keys() == {200}
    assert new.keys() <= {200, 404}


async def test_websocket_survives_changes_of_routes_listeners_certificates_and_agent(replica, tmp_path):
    replica.set_secret("shop/tls", first := self_signed("a.test"))
    await replica.apply({"https": listener(443, "shop/tls")})
    async with aiohttp.ClientSession() as session, session.ws_connect("wss://127.0.0.1/app", ssl=False) as websocket:
        replica.set_secret("shop/tls", renewed := self_signed("a.test"))
        replica.set_backends(other := Upstream("shop/other", 80), 8002)
        await replica.apply({"app": route("app", other), "more": listener(81)})
        await replica.disconnect()
        replica.connect()
        await replica.apply({"more": None})
        assert ssl.get_server_certificate(("127.0.0.1", 443)).encode() == renewed["tls.crt"]
        await wait_until(lambda: lacks_cluster(tmp_path, "shop/web"), seconds=60)
        await websocket.send_str("still here")
        assert await websocket.receive_str() == "still here"
    assert "listener_manager.listener_modified: 0\n" in await ask_admin(tmp_path, "/stats")
    assert first["tls.key"] not in (tmp_path / "journal").read_bytes()


async def test_new_replica_with_5000_routes_answers_no_404(new_replica):
    parts = dict(BASE)
    for number in range(5000):
        new_replica.set_backends(upstream := Upstream(f"shop/s{number}", 80), 8001)
        parts[f"r{number}"] = route(f"r{number}", upstream, path="/", hosts=(f"h{number}.test",))

    async def probe():
        return await is_ready(), await status_of("/", Host="h4999.test")

    async with load(probe, clients=1, pause_seconds=0.02) as results:
        assert not (await new_replica.apply(parts)).refused
        await wait_until(lambda: results[True, 200])
    assert results.keys() <= {(False, 0), (False, 200), (True, 200)}


async def test_rejected_parts_are_named_and_all_others_are_served(replica):
    bad = route("bad")
    bad = replace(bad, rules=(replace(bad.rules[0], matches=(Match("(?=a)", MatchType.REGEX),)),))
    parts = {"bad": bad, "taken": listener(82), "newer": replace(listener(83), protocol="QUIC"), "free": listener(84)}
    with socket.create_server(("0.0.0.0", 82)):
        async with load(lambda: status_of("/app")) as results:
            status = await replica.apply(parts | {f"r{number}": route(f"r{number}") for number in range(9)})
        assert (status.refused.keys(), results.keys()) == ({"bad", "taken", "newer"}, {200})
        assert "in use" in status.refused["taken"]
        replica.kill()
        replica.start()
        assert (await replica.apply({"late": route("late")})).refused.keys() == status.refused.keys()
    assert [await status_of("/r8"), await status_of("/late"), await status_of("/", 84)] == [200, 200, 404]
    assert not (await replica.apply({"bad": route("bad"), "taken": None, "newer": None})).refused
    assert await status_of("/bad") == 200


async def test_unusable_key_affects_only_its_listener_and_is_not_logged(capfd, replica):
    items = self_signed("a.test")
    replica.set_secret("shop/tls", items | {"tls.crt": self_signed("b.test")["tls.crt"]})
    status = await replica.apply({"https": listener(443, "shop/tls"), "late": route("late")})
    assert (status.refused.keys(), await status_of("/late")) == ({"https"}, 200)
    assert items["tls.key"].decode().splitlines()[1] not in f"{status} {capfd.readouterr()}"
    replica.set_secret("shop/tls", items)
    assert not (await replica.apply({})).refused
    assert await status_of("/app", 443) == 200


async def test_tcp_route_moves_to_another_service_without_a_failed_connection(replica):
    tcp = replace(listener(90), protocol=ListenerProtocol.TCP)
    for number in range(4):
        replica.set_backends(fresh := Upstream(f"shop/s{number}", 80, BackendProtocol.TCP), 8001 + number % 2)
        await replica.apply({"tcp": tcp, "db": route("db", fresh, listeners=("tcp",))})
        assert await get("/", 90) == (200, str(8001 + number % 2))

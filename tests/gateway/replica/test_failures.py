"""A replica whose Envoy, supervisor or agent fails, and one that drains."""

import asyncio
import os
import signal

import aiohttp
import pytest

from cilia.contracts.gateways import PROBE_PORT
from laboratory.wait import wait_until, wait_while
from services.gateway.supervisor import IDLE_SECONDS
from tests.gateway.replica.clients import get, is_ready, load, status_of
from tests.gateway.replica.parts import WEB, route


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
async def test_dead_or_frozen_envoy_is_reported_and_replaced(replica, fault):
    os.kill(replica.envoy_pid, fault)
    replica.send({"late": route("late")})
    await wait_while(lambda: replica.link.is_ready)
    assert replica.link.describe().obstacle.startswith("Envoy ")
    await replica.disconnect()
    await wait_until(is_ready, seconds=60)
    assert await status_of("/late") == 200
    assert "cilia_gateway_envoy_restarts_total 1.0\n" in (await get("/metrics", PROBE_PORT))[1]


async def test_restarted_replica_serves_from_its_directory_without_an_agent(replica):
    await replica.apply({"app": None, "late": route("late")})
    await replica.disconnect()
    replica.kill()
    await wait_while(lambda: status_of("/late"))
    replica.start()
    await wait_until(is_ready, seconds=60)
    assert [await status_of("/app"), await status_of("/late")] == [404, 200]


async def test_frozen_supervisor_is_named_while_envoy_serves_and_then_catches_up(replica):
    replica.process.send_signal(signal.SIGSTOP)
    for number in range(3000):
        replica.send({"late": route(f"late{number}")})
        await asyncio.sleep(0)
    assert "not confirmed" in await wait_until(lambda: replica.link.describe().obstacle)
    assert await status_of("/app") == 200
    replica.process.send_signal(signal.SIGCONT)
    await replica.apply({})
    assert await status_of("/late2999") == 200


async def test_draining_replica_serves_and_follows_backends_until_its_clients_have_left(replica):
    async with aiohttp.ClientSession() as session:
        async with load(lambda: status_of("/app")) as results:
            replica.process.terminate()
            await wait_while(lambda: replica.link.is_ready)
            await asyncio.sleep(2.5)
            assert await is_ready()
            replica.set_backends(WEB, 8002)
            assert (await replica.apply({})).is_draining
            async with session.get("http://127.0.0.1/app") as response:
                assert (await response.text(), response.headers["Connection"]) == ("8002", "close")
        assert results.keys() == {200}
    await wait_until(lambda: replica.process.poll() == 0, seconds=20)


async def test_draining_replica_waits_for_a_silent_websocket(replica):
    async with aiohttp.ClientSession() as session, session.ws_connect("ws://127.0.0.1/app") as websocket:
        assert "cilia_gateway_open_connections 1.0\n" in (await get("/metrics", PROBE_PORT))[1]
        replica.process.terminate()
        os.kill(replica.envoy_pid, signal.SIGTERM)  # as a signal to the whole group does
        await asyncio.sleep(IDLE_SECONDS + 2)
        await websocket.send_str("still here")
        assert await websocket.receive_str() == "still here"
    await wait_until(lambda: replica.process.poll() == 0, seconds=20)

"""A replica with a real Envoy, and backends on the ports 8001 and 8002."""

import asyncio

import pytest
from aiohttp import web

from laboratory.gateway.replica import Replica, own_network
from tests.gateway.replica.parts import BASE, WEB


async def respond(request):
    if "Upgrade" not in request.headers:
        return web.Response(text=str(request.transport.get_extra_info("sockname")[1]))
    await (socket := web.WebSocketResponse()).prepare(request)
    async for message in socket:
        await socket.send_str(message.data)
    return socket


@pytest.fixture
async def new_replica(tmp_path):
    with own_network():
        await (runner := web.ServerRunner(web.Server(respond, access_log=None))).setup()
        for port in (8001, 8002):
            await web.TCPSite(runner, "127.0.0.1", port).start()
        async with Replica(tmp_path, "--drain-delay-seconds", "0.5") as replica:
            replica.set_backends(WEB, 8001)
            yield replica
        await runner.cleanup()
        await asyncio.sleep(0.25)  # TLS clients finish closing when Envoy has ended


@pytest.fixture
async def replica(new_replica):
    await new_replica.apply(BASE, seconds=60)
    return new_replica

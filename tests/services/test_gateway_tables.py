"""The gateways' tables and commands across a change of leader, with a real etcd and a real bus."""

import asyncio
from contextlib import AsyncExitStack
from unittest.mock import AsyncMock

from cilia.contracts.gateways import GATEWAYS, GatewayKey, gateway_shard
from cilia.contracts.loadbalancer import ApplyServices, ServicesChanged
from cilia.table.subscriber import ALL, TableSubscriber
from laboratory.command_line import cilia
from laboratory.requests import ask
from laboratory.wait import wait_until
from tests.fakes.clock import end
from tests.unit.loadbalancer.gateways import EDGE, gateway, route
from tests.unit.loadbalancer.world import service, text_of

SITE = GatewayKey(EDGE, "HTTPRoute/shop/site")


async def test_new_leader_continues_the_table_of_gateways_with_its_own_settings(stage, monkeypatch):
    async def run(words):
        done = await asyncio.to_thread(cilia, "--nats", stage.nats.url, "--cluster", stage.cluster, *words.split())
        assert done.returncode == 0, done.stderr
        return done.stdout

    monkeypatch.setattr("services.loadbalancer.requests.require_known_kinds", AsyncMock())
    table, shard = TableSubscriber(stage.bus, GATEWAYS, ALL), gateway_shard(EDGE)
    async with AsyncExitStack() as stack:
        async with stage.inside("loadbalancer", "a"):
            request = ApplyServices(text_of(gateway(), service(), route()))
            await ask(stage.bus, "loadbalancer", "apply", request, ServicesChanged)
            stack.push_async_callback(end, asyncio.create_task(table.run()))
            await wait_until(lambda: SITE in table.rows(shard))
            before = table.rows(shard)[SITE]
            await stack.enter_async_context(stage.inside("loadbalancer", "b", gateway_trusted_hops="2"))
        await wait_until(lambda: table.rows(shard)[GatewayKey(EDGE)].value.trusted_hops == 2)
        assert table.rows(shard)[SITE] == before
        assert "parentRefs" in await run("get httproute shop/site -o yaml")
        await run("delete httproute shop/site --wait")
        await wait_until(lambda: SITE not in table.rows(shard))
        assert SITE.name in await run("service history -o json")

"""BGP routes to floating egress addresses, with a fake clock, kernel and speaker."""

import asyncio

from msgspec.structs import replace

from cilia.contracts.announcements import Announcements
from cilia.kernel.bird.speaker import CONFIG_FILE
from tests.fakes.clock import in_fake_time
from tests.unit.agent.features.bgp import test_subsystem
from tests.unit.agent.features.bgp.test_routes import CHOICE, PLAIN
from tests.unit.agent.features.bgp.test_subsystem import ROW
from tests.unit.agent.features.egress.address.agents import GROUP, Agent

node = test_subsystem.node
ADDRESS = "198.18.0.7"


async def metrics(node):
    await asyncio.sleep(1)
    return {each.metric for each in node.routes if each.prefix == f"{ADDRESS}/32"}


@in_fake_time
async def test_address_is_advertised_only_while_the_gateway_is_ready_and_selected(node):
    async with node.started():
        agent = Agent("n1", "bgp", [ADDRESS], bgp=node.exchange)
        agent.subsystem.set_ready({GROUP})
        await node.follow(Announcements())
        assert agent.problem().startswith(f"{ADDRESS} is not announced: no CiliumBGPClusterConfig")
        export = replace(PLAIN, services=replace(CHOICE, selector="team=a"), aggregation=24)
        await node.follow(replace(ROW, exports=(export,)))
        assert not await metrics(node)
        assert "no CiliumBGPAdvertisement" in agent.problem()
        agent.set_policy(team="a")
        assert await metrics(node)
        assert not agent.problem()
        agent.subsystem.set_ready(set())
        assert not await metrics(node)
        assert "not ready" in agent.problem()


@in_fake_time
async def test_drained_gateway_keeps_a_less_preferred_route(node, tmp_path):
    async def read_filter():
        start = f"krt_metric = {min(await metrics(node))} "
        return next(line for line in (tmp_path / "bgp" / CONFIG_FILE).read_text().splitlines() if start in line)

    async with node.started():
        agent = Agent("n1", "bgp", [ADDRESS], bgp=node.exchange)
        agent.subsystem.set_ready({GROUP})
        assert "ORIGIN_IGP; accept;" in await read_filter()
        agent.set_policy(drained="n1")
        await node.follow(replace(ROW, draining=True, is_leaving=True))
        assert "add((65535, 0)); bgp_med = 1; bgp_path.prepend(64513); accept;" in await read_filter()


@in_fake_time
async def test_restarted_agent_keeps_the_route_until_the_gateway_knows_its_state(node):
    async with node.started():
        Agent("n1", "bgp", [ADDRESS], bgp=node.exchange).subsystem.set_ready({GROUP})
        assert (before := await metrics(node))
    node.balancer.reconciler.plan.is_complete = False
    async with node.started():
        agent = Agent("n1", "bgp", [ADDRESS], bgp=node.exchange)
        node.balancer.reconciler.plan.is_complete = True
        assert await metrics(node) == before
        agent.subsystem.set_ready(set())
        assert not await metrics(node)

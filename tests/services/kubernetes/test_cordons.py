"""Tests that a Node's cordon reaches the nodes table, with a real ipam."""

from cilia.client.status.evaluation import check_drains
from cilia.contracts.ipam import IPAM_DRAIN, DrainNode
from cilia.contracts.tables import NODES
from laboratory.kubernetes.agents import agent, register
from laboratory.kubernetes.fake_api.objects import node
from laboratory.wait import wait_until
from services.kubernetes.tables import TableStore
from tests.unit.agent.loops import running

CORDONED = node("one.lan") | {"spec": {"unschedulable": True}}


async def test_cordon_follows_the_node_and_never_changes_a_drain(stage, api):
    table = TableStore(stage.bus, NODES, lambda name, _: name)

    async def expect(*states):
        await wait_until(lambda: tuple(each.part for each in check_drains(table.objects.values())) == states)

    api.apply(CORDONED)
    async with stage.inside("ipam"), agent(stage.bus, "one.lan"), running(table.run):
        async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)):
            await expect("cordoned")
            assert (await register(stage.bus, "one.lan")).node.is_cordoned
            await stage.bus.call(IPAM_DRAIN, DrainNode("one-lan"))
            api.apply(node("one.lan"))
            await expect("drained")
            api.apply(CORDONED)
            await stage.bus.call(IPAM_DRAIN, DrainNode("one-lan", draining=False))
            await expect("cordoned")
        async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), follow_cordons="false"):
            await expect()

"""ipam coordinates encryption over real etcd and NATS, with fake agents."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace

import msgspec
import pytest

from cilia.bus import BusConfig, connect_bus
from cilia.contracts.encryption import ChangeEncryption, EncryptionStatus, Phase, Plan, Step
from cilia.contracts.identities import Numbering
from cilia.contracts.keys import Keys
from cilia.contracts.mesh import REMOTE_NODES, Remote, remote_node
from cilia.contracts.mesh_service import Connect, MeshReport
from cilia.contracts.messages import Empty
from cilia.contracts.tables import NODES, ONE_SHARD
from cilia.runtime.errors import Refused
from cilia.table.subscriber import TableSubscriber
from laboratory.programs.services import Harness
from laboratory.requests import ask, register
from laboratory.wait import wait_until
from tests.fakes.clock import end
from tests.fakes.encrypting_agent import EncryptingAgent
from tests.unit.agent.loops import running


@asynccontextmanager
async def agent_of(stage: Harness, name: str, ipv4: str) -> AsyncIterator[EncryptingAgent]:
    agent = EncryptingAgent(stage.bus, await register(stage.bus, name, ipv4))
    task = asyncio.create_task(agent.run())
    try:
        yield agent
    finally:
        await end(task)


async def change(stage: Harness, phase: Phase | None = None, *, rotate: bool = False) -> Plan:
    return await ask(stage.bus, "ipam", "encryption-change", ChangeEncryption(phase, rotate), Plan)


async def until(stage: Harness, holds: Callable[[EncryptionStatus], object]) -> EncryptionStatus:
    async with asyncio.timeout(60):
        while True:
            if holds(status := await ask(stage.bus, "ipam", "encryption-status", Empty(), EncryptionStatus)):
                return status
            await asyncio.sleep(0.05)


async def settled(stage: Harness, step: Step) -> None:
    await until(stage, lambda status: status.plan.is_settled and status.plan.step == step)


async def test_new_ipam_leader_finishes_encryption_change_delayed_by_frozen_agent(stage: Harness) -> None:
    async with (
        stage.service("ipam", "a") as first,
        agent_of(stage, "n1", "192.0.2.1") as quick,
        agent_of(stage, "n2", "192.0.2.2") as frozen,
    ):
        frozen.thawed.clear()
        await change(stage, Phase.STRICT)
        await until(stage, lambda status: [each.name for each in status.stragglers] == ["n2"])
        await first.kill()
        async with stage.inside("ipam", "b"):
            status = await until(stage, lambda status: [each.name for each in status.stragglers] == ["n2"])
            assert status.plan.step == Step(Phase.KEYS)
            frozen.thawed.set()
            await settled(stage, Step(Phase.STRICT))
        for agent in (quick, frozen):
            assert [plan.step.phase for plan in agent.plans] == list(Phase)[: Phase.STRICT.rank + 1]


async def test_ipam_encryption_setting_cannot_be_overridden_at_runtime(stage: Harness) -> None:
    async with stage.inside("ipam", encryption="pods", wireguard_port="6000", encryption_exempt_ports="22"):
        plan = (await register(stage.bus, "n1")).encryption
        assert plan is not None
        assert (plan.is_settled, plan.step, plan.port) == (True, Step(Phase.STRICT), 6000)
        own = {int(address.rpartition(":")[2]) for address in (stage.nats.url, stage.etcd.address)}
        assert set(plan.exempt_ports) == {22, *own}
        with pytest.raises(Refused, match="setting encryption is 'pods'"):
            await change(stage, Phase.OFF)


@asynccontextmanager
async def cluster_of_mesh(servers: Harness, number: int) -> AsyncIterator[tuple[Harness, EncryptingAgent]]:
    name = f"{servers.cluster}-{number}"
    await servers.kvstore.put(Keys(name).numbering, msgspec.json.encode(Numbering(number)))
    async with connect_bus(BusConfig(urls=(servers.nats.url,)), cluster=name, name="test") as bus:
        stage = replace(servers, cluster=name, bus=bus)
        async with (
            stage.inside("ipam", pools=f"default=10.{number}.0.0/16/24"),
            agent_of(stage, "n1", f"192.0.2.{number}") as agent,
            stage.inside("mesh", pulse_seconds="0.1"),
        ):
            yield stage, agent


async def test_two_clusters_enable_rotate_and_disable_encryption_together(stage: Harness) -> None:
    async with cluster_of_mesh(stage, 1) as (east, own), cluster_of_mesh(stage, 2) as (west, remote):
        for here, there in ((east, west), (west, east)):
            claims = (await ask(there.bus, "mesh", "survey", Empty(), MeshReport)).membership
            await ask(here.bus, "mesh", "connect", Connect(Remote(claims, (stage.etcd.address,))), Empty)
        await change(east, Phase.STRICT)
        reason = f"enable encryption in cluster {west.cluster}"
        status = await until(east, lambda status: [each.reason for each in status.stragglers] == [reason])
        assert status.plan.step == Step(Phase.KEYS)
        await change(west, Phase.STRICT)
        await settled(east, Step(Phase.STRICT))

        nodes = TableSubscriber(east.bus, NODES, [ONE_SHARD])
        others = TableSubscriber(east.bus, REMOTE_NODES, [west.cluster])
        async with running(nodes.run, others.run):
            await change(west, rotate=True)
            await asyncio.gather(*(settled(each, Step(Phase.STRICT, 5)) for each in (east, west)))
            revisions = next(dict(plan.revisions) for plan in own.plans if plan.step.key_step == 2)
            await wait_until(lambda: nodes.sequence(ONE_SHARD) >= revisions[""])
            await wait_until(lambda: others.sequence(west.cluster) >= revisions[west.cluster])
            row = others.rows(west.cluster)[remote_node(west.cluster, "n1")]
            assert row.wireguard[-1].public_key == remote.keys[1].public_key

        await asyncio.gather(*(change(each, Phase.OFF) for each in (east, west)))
        await asyncio.gather(*(settled(each, Step()) for each in (east, west)))

        async def is_withdrawn() -> bool:
            return not (await stage.kvstore.range(Keys(east.cluster).remote_encryption))[0]

        await wait_until(is_withdrawn)

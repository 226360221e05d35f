"""ipam coordinates encryption over real etcd and NATS, with fake agents."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from cilia.contracts.encryption import ChangeEncryption, EncryptionStatus, Phase, Plan, Step
from cilia.contracts.messages import Empty
from cilia.errors import Refused
from laboratory.services import Stage
from tests.fakes.clock import end
from tests.fakes.encrypting_agent import EncryptingAgent
from tests.services.ask import ask, register


@asynccontextmanager
async def agent_of(stage: Stage, name: str, ipv4: str) -> AsyncIterator[EncryptingAgent]:
    agent = EncryptingAgent(stage.bus, await register(stage.bus, name, ipv4))
    task = asyncio.create_task(agent.run())
    try:
        yield agent
    finally:
        await end(task)


async def change(stage: Stage, phase: Phase | None = None, *, rotate: bool = False) -> Plan:
    return await ask(stage.bus, "ipam", "encryption-change", ChangeEncryption(phase, rotate), Plan)


async def until(stage: Stage, holds: Callable[[EncryptionStatus], object]) -> EncryptionStatus:
    async with asyncio.timeout(60):
        while True:
            if holds(status := await ask(stage.bus, "ipam", "encryption-status", Empty(), EncryptionStatus)):
                return status
            await asyncio.sleep(0.05)


async def settled(stage: Stage, step: Step) -> None:
    await until(stage, lambda status: status.plan.is_settled and status.plan.step == step)


async def test_a_new_leader_finishes_a_change_that_a_frozen_agent_delayed(stage: Stage) -> None:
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


async def test_the_setting_makes_the_first_node_strict_and_overrules_the_cli(stage: Stage) -> None:
    async with stage.inside("ipam", encryption="pods", wireguard_port="6000", encryption_exempt_ports="22"):
        plan = (await register(stage.bus, "n1")).encryption
        assert plan is not None
        assert (plan.is_settled, plan.step, plan.port) == (True, Step(Phase.STRICT), 6000)
        own = {int(address.rpartition(":")[2]) for address in (stage.nats.url, stage.etcd.address)}
        assert set(plan.exempt_ports) == {22, *own}
        with pytest.raises(Refused, match="setting encryption is 'pods'"):
            await change(stage, Phase.OFF)

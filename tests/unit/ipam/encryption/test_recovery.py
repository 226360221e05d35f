"""Tests that only a newer order weakens encryption, whichever earlier plan etcd returns to."""

import asyncio
from itertools import combinations

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.encryption import DEFAULT_PORT, Phase, Plan, Step
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import RegisterNode
from cilia.runtime.errors import Refused, Unavailable
from services.ipam.encryption.cache import read_plan
from services.ipam.encryption.recovery import JOIN_SECONDS, recover_plan
from services.ipam.encryption.settings import Settings
from services.ipam.encryption.steps import begin
from services.ipam.encryption.store import new_plan_version
from tests.fakes.clock import in_fake_time, settle
from tests.unit.ipam.encryption.rig import KEYS, Rig, running

STRICT = Step(Phase.STRICT, 5)
COPY = Plan(7, STRICT, STRICT, STRICT, orders=((Phase.STRICT, 100),))
JOINING = RegisterNode(NodeName("new"), "192.0.2.9", encryption=Plan())


async def make_changes(rig: Rig) -> None:
    for phase in (Phase.NODES_STRICT, Phase.STRICT, Phase.OFF, Phase.NODES_STRICT):
        await rig.change(phase)
    await rig.change(rotate=True)


@pytest.mark.parametrize("has_orders", [True, False])
@in_fake_time
async def test_node_keeps_encryption_state_after_etcd_restores_any_older_state(has_orders: bool) -> None:
    async with running() as rig:
        agent = await rig.agent(1)
        await make_changes(rig)
        backups, step = list(agent.plans), agent.plans[-1].step
        for backup in backups:
            rig.etcd.set(KEYS.encryption, msgspec.json.encode(backup if has_orders else replace(backup, orders=())))
            await agent.publish(None)
            plan = (await rig.later()).plan
            assert (plan.is_settled, plan.step) == (True, step), backup
        assert {plan.step for plan in agent.plans[len(backups) :]} == {step}
        assert (await rig.change(Phase.OFF)).plan.step == agent.plans[-1].step == Step()


@in_fake_time
async def test_node_that_missed_encryption_rollout_steps_converges_with_cluster() -> None:
    async with running() as rig:
        agent = await rig.agent(1)
        await make_changes(rig)
        await make_changes(rig)
        for copy, stored in combinations(agent.plans, 2):
            assert not stored.weakens(copy)
            assert recover_plan(stored, copy, Settings(), new_plan_version()) == stored


@in_fake_time
async def test_new_node_gets_encryption_state_of_existing_nodes() -> None:
    async with running() as rig:
        (await rig.agent(1)).plans.append(COPY)
        plan = (await rig.ipam.register(JOINING)).encryption
        assert plan is not None
        assert plan.step == STRICT


@in_fake_time
async def test_new_node_waits_limited_time_for_encryption_state_of_existing_nodes() -> None:
    async with running() as rig:
        await rig.ipam.register(RegisterNode(NodeName("down"), "192.0.2.1"))
        await settle()
        with pytest.raises(Unavailable, match="no agent of an existing node"):
            await rig.ipam.register(JOINING)
        await asyncio.sleep(JOIN_SECONDS)
        await rig.ipam.register(JOINING)


@in_fake_time
async def test_new_node_waits_indefinitely_for_existing_agents_if_encryption_was_used() -> None:
    async with running() as rig:
        await rig.ipam.register(RegisterNode(NodeName("down"), "192.0.2.1", encryption=Plan()))
        await settle()
        await rig.change(Phase.OFF)
        await asyncio.sleep(2 * JOIN_SECONDS)
        with pytest.raises(Unavailable, match="delete the nodes that are gone"):
            await rig.ipam.register(JOINING)


@pytest.mark.parametrize(("order", "step"), [(Phase.OFF, Step()), (Phase.STRICT, STRICT)])
@in_fake_time
async def test_encryption_command_after_etcd_restore_applies_to_returning_node(order: Phase, step: Step) -> None:
    async with running() as rig:
        await rig.ipam.register(JOINING)
        await settle()
        await rig.change(order)
        plan = (await rig.ipam.register(replace(JOINING, encryption=COPY))).encryption
        assert plan is not None
        assert (plan.step, plan.weakens(COPY)) == (step, False)


@in_fake_time
async def test_encryption_can_be_disabled_after_lost_enable_command_with_future_timestamp() -> None:
    async with running() as rig:
        agent = await rig.agent(1)
        agent.plans.append(replace(COPY, orders=((Phase.STRICT, 2 * new_plan_version().now_ns),)))
        assert (await rig.change(Phase.OFF)).plan.step == agent.plans[-1].step == Step()


def test_encryption_off_setting_overrides_earlier_commands() -> None:
    plan = recover_plan(Plan(), COPY, Settings("off"), new_plan_version())
    assert (plan.step, plan.weakens(COPY)) == (Step(), False)


def test_rollout_resumed_from_old_etcd_backup_may_not_weaken_encryption() -> None:
    stored = read_plan(msgspec.json.encode(Plan(3, STRICT, STRICT, Step(), changed_ns=50)))
    assert begin(stored, Step(Phase.SENDING, 5), new_plan_version()).weakens(COPY)


def test_state_recovered_from_node_cannot_disable_encryption_or_add_exemptions() -> None:
    assert recover_plan(COPY, Plan(8, orders=((Phase.OFF, 200),)), Settings(), new_plan_version()) == COPY
    copy = replace(COPY, port=53, exempt_ports=(80,), skipped=("n2",))
    plan = recover_plan(Plan(), copy, Settings(exempt_ports=(22,)), new_plan_version())
    assert (plan.step, plan.port, plan.exempt_ports, plan.skipped) == (STRICT, DEFAULT_PORT, (22,), ())


@pytest.mark.parametrize("copy", [replace(COPY, target=Step(Phase.SENDING)), replace(COPY, keys_ns=-1)])
@in_fake_time
async def test_invalid_encryption_state_reported_by_node_is_rejected(copy: Plan) -> None:
    async with running() as rig:
        with pytest.raises(Refused, match="must be"):
            await rig.ipam.register(replace(JOINING, encryption=copy))
        assert not rig.etcd.value(KEYS.encryption)

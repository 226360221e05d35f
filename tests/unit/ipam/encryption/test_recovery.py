"""Tests that only a newer order weakens encryption, whichever earlier plan etcd returns to."""

import asyncio
from itertools import combinations

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.encryption import DEFAULT_PORT, Phase, Plan, Step
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import RegisterNode
from cilia.errors import Refused, Unavailable
from services.ipam.encryption.cache import read_plan
from services.ipam.encryption.recovery import JOIN_SECONDS, recovered
from services.ipam.encryption.settings import Settings
from services.ipam.encryption.steps import begin
from services.ipam.encryption.store import new_stamp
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
async def test_a_node_stays_in_its_step_whichever_earlier_plan_is_restored(has_orders: bool) -> None:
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
async def test_a_node_that_missed_any_steps_follows_the_cluster() -> None:
    async with running() as rig:
        agent = await rig.agent(1)
        await make_changes(rig)
        await make_changes(rig)
        for copy, stored in combinations(agent.plans, 2):
            assert not stored.weakens(copy)
            assert recovered(stored, copy, Settings(), new_stamp()) == stored


@in_fake_time
async def test_a_new_node_gets_the_plan_of_the_existing_nodes() -> None:
    async with running() as rig:
        (await rig.agent(1)).plans.append(COPY)
        plan = (await rig.ipam.register(JOINING)).encryption
        assert plan is not None
        assert plan.step == STRICT


@in_fake_time
async def test_a_new_node_waits_a_limited_time_for_an_existing_node() -> None:
    async with running() as rig:
        await rig.ipam.register(RegisterNode(NodeName("down"), "192.0.2.1"))
        await settle()
        with pytest.raises(Unavailable, match="no agent of an existing node"):
            await rig.ipam.register(JOINING)
        await asyncio.sleep(JOIN_SECONDS)
        await rig.ipam.register(JOINING)


@in_fake_time
async def test_a_new_node_keeps_waiting_if_the_cluster_has_used_encryption() -> None:
    async with running() as rig:
        await rig.ipam.register(RegisterNode(NodeName("down"), "192.0.2.1", encryption=Plan()))
        await settle()
        await rig.change(Phase.OFF)
        await asyncio.sleep(2 * JOIN_SECONDS)
        with pytest.raises(Unavailable, match="delete the nodes that are gone"):
            await rig.ipam.register(JOINING)


@pytest.mark.parametrize(("order", "step"), [(Phase.OFF, Step()), (Phase.STRICT, STRICT)])
@in_fake_time
async def test_an_order_after_a_restore_holds_for_a_node_that_returns_later(order: Phase, step: Step) -> None:
    async with running() as rig:
        await rig.ipam.register(JOINING)
        await settle()
        await rig.change(order)
        plan = (await rig.ipam.register(replace(JOINING, encryption=COPY))).encryption
        assert plan is not None
        assert (plan.step, plan.weakens(COPY)) == (step, False)


@in_fake_time
async def test_disabling_works_if_the_lost_order_came_from_a_clock_that_was_ahead() -> None:
    async with running() as rig:
        agent = await rig.agent(1)
        agent.plans.append(replace(COPY, orders=((Phase.STRICT, 2 * new_stamp().now_ns),)))
        assert (await rig.change(Phase.OFF)).plan.step == agent.plans[-1].step == Step()


def test_the_setting_off_is_a_newer_order() -> None:
    plan = recovered(Plan(), COPY, Settings("off"), new_stamp())
    assert (plan.step, plan.weakens(COPY)) == (Step(), False)


def test_continuing_a_change_from_an_older_releases_backup_is_no_order() -> None:
    stored = read_plan(msgspec.json.encode(Plan(3, STRICT, STRICT, Step(), changed_ns=50)))
    assert begin(stored, Step(Phase.SENDING, 5), new_stamp()).weakens(COPY)


def test_a_nodes_copy_neither_ends_encryption_nor_exempts_anything() -> None:
    assert recovered(COPY, Plan(8, orders=((Phase.OFF, 200),)), Settings(), new_stamp()) == COPY
    copy = replace(COPY, port=53, exempt_ports=(80,), skipped=("n2",))
    plan = recovered(Plan(), copy, Settings(exempt_ports=(22,)), new_stamp())
    assert (plan.step, plan.port, plan.exempt_ports, plan.skipped) == (STRICT, DEFAULT_PORT, (22,), ())


@pytest.mark.parametrize("copy", [replace(COPY, target=Step(Phase.SENDING)), replace(COPY, keys_ns=-1)])
@in_fake_time
async def test_an_invalid_copy_is_refused(copy: Plan) -> None:
    async with running() as rig:
        with pytest.raises(Refused, match="must be"):
            await rig.ipam.register(replace(JOINING, encryption=copy))
        assert not rig.etcd.value(KEYS.encryption)

"""Tests that the saved state brings back the history and the recorded flows, as far as they fit."""

import random

import pytest

from cilia.contracts.history import PolicyRevision, PolicyStep
from cilia.contracts.ids import REVISIONS
from cilia.contracts.saved_state import problem_key
from cilia.store.kvstore import Txn
from cilia.store.replica.history import History, record_change
from cilia.store.replica.marks import Step, put_mark
from services.kubernetes.saved import secrets, state
from services.recorder.flow_store import FlowStore
from services.recorder.flow_table import FlowTable
from tests.unit.kubernetes.saved.test_state import KEYS, Epoch, Manager, manager
from tests.unit.recorder.test_flow_table import seen

__all__ = ["manager"]


async def record(etcd: Epoch, prefix: str = KEYS.policy_revisions, size: int = 10) -> int:
    step = PolicyStep("NetworkPolicy/shop/web", "", random.Random(etcd.revision).randbytes(size).hex())
    entry = record_change(prefix, PolicyRevision("ann", etcd.revision, "apply", (step,)))
    return (await etcd.txn(Txn((), (entry,)))).revision


def begin_history(etcd: Epoch, history: int) -> None:
    etcd.apply(Txn((), [put_mark(KEYS, "ipam", history, Step.RELEASED)]))


async def numbers(etcd: Epoch) -> list[int]:
    return [row.revision for row in await History(etcd, KEYS.policy_revisions).read()]


async def write_flows(etcd: Epoch, *ports: int) -> None:
    store, table = FlowStore(etcd, KEYS), FlowTable(100, since_ns=1)
    for port in ports:
        table.add(seen(port))
        await store.write(table, counts=True)


async def earlier_ports(etcd: Epoch) -> tuple[list[int], bool]:
    """Return the ports of the flows that came back, and whether the record keeps its start."""
    table = await FlowStore(etcd, KEYS).load_earlier(100)
    assert table is not None
    return sorted(each.port for each in table.rows.values()), table.since_ns == 1


@pytest.mark.parametrize("prefix", [KEYS.policy_revisions, KEYS.service_revisions])
async def test_history_keeps_its_entries_and_numbers_through_rebuilds(manager: Manager, prefix: str) -> None:
    etcd = manager.begin_epoch()
    for history in (10, 20, 30):
        await record(etcd, prefix)
        async with manager.saving(etcd):
            for _ in range(3):
                await record(etcd, prefix)
            await History(etcd, prefix).prune(keep=6)
        rows, etcd = await History(etcd, prefix).read(), await manager.rebuild()
        etcd.begin_history(history)
        begin_history(etcd, history)
        assert len(rows) >= 4
        assert await History(etcd, prefix).read() == rows


async def test_saved_entries_are_renumbered_when_a_recovery_begins_a_new_history(manager: Manager) -> None:
    etcd = manager.begin_epoch()
    async with manager.saving(etcd):
        revision = await record(etcd)
        await etcd.wait_saved()
        begin_history(etcd, 1)
        await etcd.wait_saved()
    assert await numbers(await manager.rebuild()) == [REVISIONS + revision]


@pytest.mark.parametrize("is_saving", [False, True])
async def test_history_that_does_not_fit_loses_its_oldest_entries_and_has_no_hole(
    manager: Manager, monkeypatch: pytest.MonkeyPatch, is_saving: bool
) -> None:
    monkeypatch.setattr(state, "RECENT_BYTES", (6000,))
    manager, etcd, sizes = Manager(manager.api, manager.client), manager.begin_epoch(), (10, 2000, 10, 1000, 10)
    revisions = [] if is_saving else [await record(etcd, size=size) for size in sizes]
    async with manager.saving(etcd):
        revisions = revisions or [await record(etcd, size=size) for size in sizes]
    assert await numbers(await manager.rebuild()) == revisions[2:]


async def test_history_gives_way_if_the_saved_state_is_full(manager: Manager, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(secrets, "MAX_PARTS", 3)
    etcd = manager.begin_epoch()
    async with manager.saving(etcd):
        await record(etcd, size=3000)
        await etcd.wait_saved()
        etcd.apply_large_change()
    assert problem_key(KEYS) not in etcd.records
    rebuilt = await manager.rebuild()
    assert (rebuilt.saved, await numbers(rebuilt)) == (etcd.saved, [])


async def test_recorded_flows_come_back_also_after_a_second_rebuild_before_their_merge(
    manager: Manager, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "FLOWS_SECONDS", 0.0)
    etcd = manager.begin_epoch()
    await write_flows(etcd, 80)
    async with manager.saving(etcd):
        await write_flows(etcd, 81)
        await etcd.wait_saved()
    for _ in range(2):
        etcd = await manager.rebuild()
        assert await earlier_ports(etcd) == ([80, 81], True)
        async with manager.saving(etcd):
            pass


async def test_recorded_flows_that_do_not_fit_keep_the_newest_and_claim_no_start(
    manager: Manager, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(state, "RECENT_BYTES", (3000,))
    manager, etcd = Manager(manager.api, manager.client), manager.begin_epoch()
    await write_flows(etcd, *range(1, 21))
    async with manager.saving(etcd):
        pass
    ports, keeps_start = await earlier_ports(await manager.rebuild())
    assert 1 < ports[0] < 20
    assert (ports, keeps_start) == ([*range(ports[0], 21)], False)

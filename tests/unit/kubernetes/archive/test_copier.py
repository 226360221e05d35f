"""Tests that the history and the recorded flows come back from a volume."""

import asyncio
from contextlib import closing

import msgspec
import pytest

from cilia.contracts.history import PolicyRevision, PolicyStep
from cilia.contracts.keys import RecordSummary
from cilia.contracts.tables import PolicyObject
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.store.kvstore import Txn, delete, put
from cilia.store.replica.history import History, HistoryTooShort, portable_entry, record_change
from cilia.store.replica.marks import Step, put_mark
from services.kubernetes.archive.copier import MAX_GAP_NS, Copier, read_documents
from services.kubernetes.archive.volume import Volume
from services.policy.history.revisions import documents_at
from services.recorder.flow_store import FlowStore
from services.recorder.flow_table import FlowTable
from tests.fakes.clock import end, settle
from tests.unit.kubernetes.saved.test_state import KEYS, Epoch
from tests.unit.recorder.test_flow_table import seen


@pytest.fixture
def volume(tmp_path):
    with closing(Volume(tmp_path / "copy")) as opened:
        yield opened


async def start_copier(etcd, volume, prefix=KEYS.policy_revisions):
    task = asyncio.create_task(Copier(etcd, KEYS, prefix, volume, lambda: 1000).run())
    await settle()
    return task


async def change(etcd, name, document):
    key = f"NetworkPolicy/shop/{name}"
    step = PolicyStep(key, (await read_documents(etcd, KEYS, 0)).get(key, ""), document)
    row = msgspec.json.encode(PolicyObject("NetworkPolicy", "shop", name, document, "ann"))
    entry = record_change(KEYS.policy_revisions, PolicyRevision("ann", etcd.revision, "apply", (step,)))
    result = await etcd.txn(Txn((), (put(KEYS.policy(key), row) if document else delete(KEYS.policy(key)), entry)))
    await settle()
    return {result.revision: await read_documents(etcd, KEYS, 0)}


async def rebuild(lost, step=Step.SAVED):
    etcd = Epoch()
    etcd.begin_history(lost.history + 10)
    await etcd.put_many(lost.saved.items())
    etcd.apply(Txn((), [put_mark(KEYS, "ipam", etcd.history, step, str(etcd.seen_cluster_id))]))
    return etcd


async def test_rollback_is_right_after_rebuilds_although_the_volume_missed_changes(volume):
    etcd, states = Epoch(), {}
    for text in "xy":
        states |= await change(etcd, "a", text)
        copier = await start_copier(etcd, volume)
        states |= await change(etcd, "b", text) | await change(etcd, "c", text) | await change(etcd, "a", "")
        await end(copier)
        missed = await change(etcd, "b", "") | await change(etcd, "d", text)
        etcd = await rebuild(etcd)
    states |= await change(etcd, "d", "new")
    await end(await start_copier(etcd, volume))
    history, current = History(etcd, KEYS.policy_revisions), await read_documents(etcd, KEYS, 0)
    assert [row.revision for row in await history.read() if row.change.cause != "gap"] == [*states]
    for revision, expected in states.items():
        found = current | documents_at(await history.since(revision), revision)
        assert {key: each for key, each in found.items() if each} == expected
    with pytest.raises(HistoryTooShort):
        await history.since(min(missed))
    await history.prune(keep=1)
    assert [row.revision for row in await history.read()] == [max(states)]


@pytest.mark.parametrize("saved", [1, 2, 3, 5])
async def test_rollback_is_right_if_the_saved_state_has_entries_that_the_volume_missed(volume, saved):
    lost = Epoch()
    states = await change(lost, "a", "1") | await change(lost, "b", "1")
    await end(await start_copier(lost, volume))
    states |= await change(lost, "a", "2") | await change(lost, "c", "2") | await change(lost, "b", "2")
    etcd, entries = await rebuild(lost), (await lost.range(KEYS.policy_revisions))[0]
    await etcd.put_many([portable_entry(each.key, each.value, each.mod_revision) for each in entries[-saved:]])
    await end(await start_copier(etcd, volume))
    history, current = History(etcd, KEYS.policy_revisions), await read_documents(etcd, KEYS, 0)
    missed = [*states][2:-saved]
    assert sum(row.change.cause == "gap" for row in await history.read()) == bool(missed)
    for revision in missed[:-1]:
        del states[revision]
        with pytest.raises(HistoryTooShort):
            await history.since(revision)
    for revision, expected in states.items():
        found = current | documents_at(await history.since(revision), revision)
        assert {key: each for key, each in found.items() if each} == expected


@pytest.mark.parametrize("is_backup", [False, True])
async def test_restored_backup_and_new_installation_keep_their_own_history(volume, is_backup):
    lost = Epoch()
    await change(lost, "a", "undone")
    await end(await start_copier(lost, volume))
    etcd = await rebuild(lost, Step.REBUILT) if is_backup else Epoch()
    own = await change(etcd, "a", "older") if is_backup else {}
    await end(await start_copier(etcd, volume))
    assert [row.revision for row in await History(etcd, KEYS.policy_revisions).read()] == [*own]


@pytest.mark.parametrize(("restart_ns", "since_ns"), [(2000, 1), (2 * MAX_GAP_NS, 2 * MAX_GAP_NS)])
async def test_flows_merge_once_and_keep_their_start_only_after_a_short_gap(volume, restart_ns, since_ns):
    lost, table = Epoch(), FlowTable(10, since_ns=1)
    for port in (80, 81):
        table.add(seen(port, last_ns=2, count=3))
    await FlowStore(lost, KEYS).write(table, counts=True)
    await end(await start_copier(lost, volume, KEYS.flows))
    etcd = await rebuild(lost)
    etcd.set(KEYS.flow_summary, msgspec.json.encode(RecordSummary(restart_ns)))
    await end(await start_copier(etcd, volume, KEYS.flows))
    table, earlier = await FlowStore(etcd, KEYS).load(10), await FlowStore(etcd, KEYS).load_earlier(10)
    table.add(seen(81, count=1))
    assert earlier is not None
    for _ in range(2):
        run_sync(table.add_earlier(earlier.rows.values()))
    assert ({each.port: each.count for each in table.rows.values()}, earlier.since_ns) == ({80: 3, 81: 4}, since_ns)

"""Tests that the mesh exporter writes promptly, batches under load, and sends its heartbeat only
when the export is complete.
"""

import asyncio

import pytest

from cilia.contracts.identities import Numbering
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Txn, put
from tests.fakes.clock import in_fake_time, settle
from tests.unit.mesh.home import WEB, encode, endpoint
from tests.unit.mesh.replica import KEYS, exported, populated, pulse, replica

PODS = KEYS.export.endpoints + "n1/"


@in_fake_time
async def test_mesh_exporter_writes_only_heartbeats_until_pod_changes() -> None:
    """One in ten is seen below the root: else a service that started later, or was told of etcd's
    progress, is ahead of policy for minutes, and so long a restarted agent waits for that.
    """
    etcd = populated()
    async with replica(etcd):
        etcd.set(KEYS.endpoints + "n1/3", endpoint(3, WEB))
        await settle()
        assert etcd.value(PODS + "3") == endpoint(3, WEB)
        revision, first = etcd.revision, pulse(etcd)
        await asyncio.sleep(10)
        assert (etcd.revision - revision, pulse(etcd).count - first.count) == (10, 10)
        written = {key for key, record in etcd.records.items() if record.mod_revision > revision}
        assert written == {KEYS.export.pulse, KEYS.progress("mesh")}


@in_fake_time
async def test_large_mesh_export_writes_heartbeat_only_after_last_batch() -> None:
    """At each pulse, readers delete the rows that the export lacks, so it must be complete."""
    etcd = populated()
    for number in range(1, 501):
        etcd.set(f"{KEYS.endpoints}n1/{number}", endpoint(number, WEB))
    revision = etcd.revision
    async with replica(etcd, pulse_seconds=1e-3, leading=False) as one:
        one.belief.leading = True
        await asyncio.sleep(0.3)
        rows = [etcd.records[key].mod_revision for key in etcd.keys(PODS)]
        assert len(rows) == 500
        assert max(rows) <= revision + 6
        assert etcd.records[KEYS.export.pulse].create_revision >= max(rows)


@in_fake_time
async def test_new_mesh_leader_exports_only_differences() -> None:
    etcd = populated()
    async with replica(etcd):
        former, kept = pulse(etcd), etcd.records[PODS + "1"]
    etcd.remove(KEYS.endpoints + "n1/2")
    etcd.set(KEYS.export.root + "of-a-later-version", b"")
    async with replica(etcd):
        assert exported(etcd, PODS) == {"1"}
        assert etcd.records[PODS + "1"] == kept
        assert "of-a-later-version" in exported(etcd)
        assert pulse(etcd).count == former.count + 1
        assert pulse(etcd).writer != former.writer


@in_fake_time
async def test_mesh_replica_that_lost_leadership_exports_nothing() -> None:
    """The leader's lease can end earlier than the leader expects."""
    etcd = populated()
    async with replica(etcd):
        etcd.set(KEYS.leader("mesh"), b"another")
        last = pulse(etcd)
        etcd.remove(KEYS.endpoints + "n1/2")
        await asyncio.sleep(5)
        assert (exported(etcd, PODS), pulse(etcd)) == ({"1", "2"}, last)


@in_fake_time
async def test_mesh_export_heartbeat_stops_while_etcd_watch_is_stalled() -> None:
    etcd = populated()
    async with replica(etcd) as one:
        one.belief.is_current, last = False, pulse(etcd)
        await asyncio.sleep(5)
        assert pulse(etcd) == last
        one.belief.is_current = True
        await asyncio.sleep(0.1)
        assert pulse(etcd).count == last.count + 1


@in_fake_time
async def test_timed_out_mesh_export_transaction_cannot_commit_later(monkeypatch: pytest.MonkeyPatch) -> None:
    etcd, delayed = populated(), list[Txn]()

    async def delay(txn: Txn) -> None:
        monkeypatch.undo()
        delayed.append(txn)
        raise Unavailable("etcd", "no answer")

    async with replica(etcd):
        monkeypatch.setattr(etcd, "txn", delay)
        etcd.set(KEYS.endpoints + "n1/3", endpoint(3, WEB))
        await settle()
        etcd.remove(KEYS.endpoints + "n1/3")
        await asyncio.sleep(1)
        assert [each.key for each in delayed[0].success] == [PODS + "3"]
        assert not etcd.apply(delayed[0]).succeeded


@in_fake_time
async def test_mesh_export_deleted_from_etcd_is_rewritten() -> None:
    etcd = populated()
    async with replica(etcd):
        whole = exported(etcd)
        await etcd.delete_prefix(KEYS.export.root)
        await asyncio.sleep(3)
        assert exported(etcd) == whole


@in_fake_time
async def test_mesh_exports_nothing_until_cluster_has_id() -> None:
    etcd = populated()
    revision = etcd.remove(KEYS.numbering)
    async with replica(etcd):
        assert etcd.revision == revision
        etcd.set(KEYS.numbering, encode(Numbering(1)))
        await asyncio.sleep(1)
        assert {"membership", "pulse", "endpoints/n1/1"} < exported(etcd)


@in_fake_time
async def test_mesh_heartbeat_waits_for_agent_grace_period_after_etcd_restore() -> None:
    """Otherwise a pod created after the backup would briefly vanish from other clusters."""
    etcd = populated()
    async with replica(etcd, restore_seconds=15.0):
        backup, backed_up = etcd.back_up(), pulse(etcd)
        etcd.set(KEYS.endpoints + "n1/3", endpoint(3, WEB))
        await asyncio.sleep(0.1)
        etcd.restore(backup)
        await asyncio.sleep(14)
        assert pulse(etcd) == backed_up
        etcd.set(KEYS.endpoints + "n1/3", endpoint(3, WEB))
        await asyncio.sleep(10)
        assert (pulse(etcd).epoch, exported(etcd, PODS)) == (2, {"1", "2", "3"})


@in_fake_time
async def test_mesh_heartbeat_is_not_written_while_etcd_restore_is_undetected() -> None:
    """The backup has the same leader and the same pulse, but lacks a row."""
    etcd = populated()
    async with replica(etcd):
        backup, backed_up = etcd.back_up(), pulse(etcd)
        etcd.set(KEYS.endpoints + "n1/3", endpoint(3, WEB))
        await settle()
        seen = []
        etcd.before_txn += [lambda: etcd.restore(backup), lambda: seen.append(pulse(etcd))]
        await asyncio.sleep(2)
        assert seen == [backed_up]


@in_fake_time
async def test_no_mesh_heartbeat_is_written_to_restored_etcd_after_pod_deletion() -> None:
    """A missing key does not prove that etcd is current: it is also missing in an older backup."""
    etcd = populated()
    async with replica(etcd):
        backup, backed_up = etcd.back_up(), pulse(etcd)
        for number in (3, 4):
            etcd.set(f"{KEYS.endpoints}n1/{number}", endpoint(number, WEB))
        await asyncio.sleep(5)
        etcd.remove(KEYS.endpoints + "n1/4")
        await settle()
        seen = []
        etcd.before_txn += [lambda: etcd.restore(backup), lambda: seen.append(pulse(etcd))]
        await asyncio.sleep(2)
        assert seen == [backed_up]


@in_fake_time
async def test_mesh_exporter_starting_on_restored_etcd_delays_heartbeat() -> None:
    etcd = populated()
    async with replica(etcd):
        last = pulse(etcd)
    etcd.apply(Txn((), [put(KEYS.history("identity"), b"1")]))
    async with replica(etcd, restore_seconds=15.0):
        await asyncio.sleep(10)
        assert pulse(etcd) == last
        await asyncio.sleep(5)
        assert pulse(etcd).epoch == 2


@in_fake_time
async def test_mesh_exporter_writes_differences_only_after_state_reload_completes() -> None:
    etcd = populated()
    async with replica(etcd) as one:
        rows = {key: record.value for key, record in etcd.records.items() if key.startswith(tuple(one.cache.prefixes))}
        del rows[KEYS.endpoints + "n1/2"]
        rows[KEYS.endpoints + "n1/3"] = endpoint(3, WEB)
        loaded, kept, revision = one.cache.blank(), etcd.records[PODS + "1"], etcd.revision
        for key, value in rows.items():
            loaded.put(key, value, revision)
        wanted = dict(loaded.choice.backlog.wanted)
        for _ in one.cache.adopt(loaded):
            await asyncio.sleep(1)
            assert etcd.revision == revision or exported(etcd, PODS) == {"1", "3"}
        assert dict(one.cache.choice.backlog.wanted) == wanted
        assert (exported(etcd, PODS), etcd.records[PODS + "1"]) == ({"1", "3"}, kept)

"""Tests the complete mesh importer with fake etcds and a fake clock."""

import asyncio
from datetime import UTC, datetime

import msgspec
import pytest

from cilia.contracts.identities import Numbering
from cilia.contracts.mesh import Reach, Remote
from cilia.contracts.mesh_service import Counts, PeerCredentials
from cilia.runtime.errors import BadInput, Unavailable
from cilia.runtime.pki.authority import expiry, make_authority
from cilia.store.kvstore import Txn, TxnResult, put
from services.mesh.imports.dial import Dialler
from services.mesh.imports.importer import MAX_CONCURRENT_LISTS
from tests.fakes.clock import in_fake_time, now
from tests.fakes.etcd import FakeEtcd
from tests.unit.mesh.imports.exports import (
    SMALL,
    UNKNOWN,
    backend,
    endpoint,
    gone,
    identity,
    keys_of,
    membership,
    node,
)
from tests.unit.mesh.imports.rig import KEYS, Export, FakeRemote, open_home


@in_fake_time
async def test_remote_cluster_is_ready_once_its_imported_objects_are_stored() -> None:
    async with open_home() as home:
        await home.join(*SMALL, identity(1, "reserved:host=;"))
        assert home.rows().keys() == keys_of(*SMALL)
        assert next(key for keys in home.revisions for key in keys if "/b/" in key) == UNKNOWN.replace("/", "/b/")
        report = home.report()
        assert report is not None
        assert (report.counts, report.refused, report.age_seconds) == (Counts(1, 1, 1, 1), 1, 0)
        assert report.refusals == ("identities/131329: label 'reserved:host' is not a pod label",)
        assert [home.metric(name) for name in ("ready", "rows", "refused_rows", "changes_total")] == [1, 4, 1, 4]


@in_fake_time
async def test_new_mesh_leader_keeps_imported_objects_while_remote_is_unreachable() -> None:
    async with open_home() as home:
        await home.join(*SMALL, backend("192.168.2.1", node="n1"))
        written = len(home.revisions)
        await home.resign()
        home.remotes["b"].is_cut = True
        home.lead()
        await asyncio.sleep(5)
        assert home.metric("rows") == 5
        home.remotes["b"].is_cut = False
        await asyncio.sleep(60)
        assert home.remotes["b"].lists == 2
        assert not [key for keys in home.revisions[written:] for key in keys if key != "standings/b"]


@in_fake_time
async def test_mesh_importer_writes_nothing_after_losing_leadership() -> None:
    async with open_home() as home:
        export = await home.join(*SMALL)
        await home.etcd.put(KEYS.leader("mesh"), b"another")
        written = len(home.revisions)
        await export.write(endpoint(6))
        home.pulsing.clear()
        await asyncio.sleep(30)
        assert home.revisions[written:] == []


@in_fake_time
async def test_long_mesh_outage_removes_remote_pods_and_backends_until_reconnect() -> None:
    """Nodes and identities stay, so that the cluster's pods never get the world identity."""
    async with open_home() as home:
        export = await home.join(*SMALL, drain_seconds=20, forget_seconds=40)
        home.remotes["b"].is_cut, began = True, now()
        await home.until(lambda: b'"is_draining":true' in home.cache.imported[KEYS.standings + "b"])
        assert b"no route to host" in home.cache.imported[KEYS.standings + "b"]
        assert not home.vanished
        await home.resign()
        home.lead()
        await home.has(keys_of(node(), identity()))
        assert 39 <= now() - began < 45
        await export.write(gone(backend()))
        home.remotes["b"].is_cut = False
        await home.reaches(Reach.READY)
        assert home.rows().keys() == keys_of(node(), identity(), endpoint())


@in_fake_time
async def test_expired_mesh_imports_return_when_remote_heartbeat_resumes() -> None:
    async with open_home() as home:
        export = await home.join(*SMALL, forget_seconds=15)
        home.pulsing.clear()
        await home.has(keys_of(node(), identity()))
        home.pulsing.add(export)
        await home.has(keys_of(*SMALL))


@in_fake_time
async def test_mesh_disconnect_deletes_imported_objects_and_secret_atomically() -> None:
    etcd = FakeEtcd()
    async with open_home(etcd) as home:
        await home.join(*SMALL)
        etcd.set(KEYS.secrets + "b", b"{}")
        await home.connect(membership(), leave_seconds=30)
        await asyncio.sleep(29)
        assert not home.vanished
        await home.until(lambda: home.report() is None)
        assert etcd.keys(KEYS.mesh) == etcd.keys(KEYS.secrets) == []
        assert len(home.revisions[-1]) == len(home.vanished) == 7


@in_fake_time
async def test_imported_objects_of_unconfigured_remote_cluster_are_removed() -> None:
    etcd = FakeEtcd()
    etcd.set(KEYS.remote_endpoints + "b-old/n1/5", b"[]")
    async with open_home(etcd) as home:
        await home.join(*SMALL)
        etcd.remove(KEYS.remotes + "b")
        await home.until(lambda: not etcd.keys(KEYS.mesh))


@in_fake_time
async def test_remote_cluster_with_changed_id_is_not_imported() -> None:
    """A connected cluster that changes its ID is refused, and its new rows are not imported."""
    async with open_home() as home:
        export = await home.join(*SMALL)
        await export.claim(numbering=Numbering(1))
        await export.write(gone(identity()), endpoint(6))
        await home.reaches(Reach.REFUSED)
        await asyncio.sleep(20)
        assert home.rows().keys() == keys_of(*SMALL)
        await export.write(identity())
        await export.claim()
        await home.reaches(Reach.READY)
        await home.has(keys_of(*SMALL, endpoint(6)))
        assert not home.vanished


@in_fake_time
async def test_mesh_keeps_imported_objects_when_remote_export_is_wiped() -> None:
    """Imported rows stay until the exporter marks the export as complete again."""
    async with open_home() as home:
        export = await home.join(*SMALL)
        home.pulsing.clear()
        await export.etcd.delete_prefix(export.keys.root)
        await home.reaches(Reach.SILENT)
        await export.claim()
        await export.write(node(), identity(), endpoint())
        await export.pulse()
        await home.has(keys_of(node(), identity(), endpoint()))
        assert len(home.vanished) == 1


@in_fake_time
async def test_added_remote_cluster_cidr_is_accepted_after_reconnect() -> None:
    async with open_home() as home:
        export, wider = await home.join(*SMALL), ("10.2.0.0/16", "10.20.0.0/16")
        await export.claim(pod_networks=wider)
        await export.write(node(2, pod_cidrs=("10.20.0.0/24",)))
        await home.until(lambda: (report := home.report()) and "reconnect the cluster" in "".join(report.refusals))
        await home.connect(membership(pod_networks=wider))
        await home.has(keys_of(*SMALL, node(2)))
        assert not home.vanished


@in_fake_time
async def test_local_nodes_win_conflicts_while_remote_cluster_is_unreachable() -> None:
    async with open_home() as home:
        await home.join(*SMALL, node(2), node(3))
        home.remotes["b"].is_cut = True
        await home.etcd.put(KEYS.pool("late"), b'["10.2.0.0/16",24]')
        await asyncio.sleep(5)
        assert not home.vanished
        await home.etcd.put(KEYS.nodes + "n1", node(pod_cidrs=())[1])
        await home.has(keys_of(identity(), backend(), node(2), node(3)))
        await home.etcd.put(KEYS.nodes + "n1", node(pod_cidrs=("10.2.3.0/24",))[1])
        await home.has(keys_of(identity(), backend(), node(2)))


@in_fake_time
async def test_conflicting_address_keeps_its_owner_after_mesh_leader_failover() -> None:
    async with open_home() as home:
        await home.join(node(pod_cidrs=()), name="c")
        await home.join(*SMALL)
        await home.resign()
        home.remotes["c"].is_cut = True
        home.lead()
        await asyncio.sleep(20)
        assert ("nodes/n1" in home.rows("c"), "nodes/n1" in home.rows("b")) == (True, False)
        await home.etcd.delete(KEYS.remotes + "c")
        await home.has(keys_of(*SMALL))


@in_fake_time
async def test_mesh_connection_update_reconnects_only_if_credentials_changed() -> None:
    async with open_home() as home:
        export = await home.join(*SMALL)
        await home.join(name="c")
        await home.etcd.put(KEYS.nodes + "n9", node(9, pod_cidrs=())[1])
        await asyncio.sleep(5)
        assert len(home.remotes["b"].dials) == 1
        written, connection = len(home.revisions), msgspec.json.encode(home.cache.remotes["b"].remote)
        await home.etcd.txn(Txn((), (put(KEYS.secrets + "b", b"new"), put(KEYS.remotes + "b", connection))))
        await export.write(endpoint(6))
        await asyncio.sleep(20)
        assert home.diallers[-1].secret == b"new"
        assert {key for keys in home.revisions[written:] for key in keys} == {"remotes/b", "endpoints/b/n1/6"}


def test_mesh_connection_with_unusable_credentials_never_falls_back_to_plaintext() -> None:
    remote, pem = Remote(membership(), ("there:1",)), make_authority("b", datetime.now(UTC)).certificate
    secret = msgspec.json.encode(PeerCredentials("", pem.decode(), ""))
    assert Dialler(remote, secret).expires_ns() == expiry(pem).timestamp() * 10**9
    with pytest.raises(BadInput, match="corrupt"):
        Dialler(remote, b"")(0)


@in_fake_time
async def test_mesh_imports_are_resynced_after_local_etcd_restore() -> None:
    etcd = FakeEtcd()
    async with open_home(etcd) as home:
        export = await home.join(*SMALL)
        backup = etcd.back_up()
        await export.write(endpoint(6), gone(backend()))
        await asyncio.sleep(1)
        etcd.restore(backup)
        await export.write(endpoint(7))
        await home.until(lambda: etcd.history and len(etcd.keys(KEYS.remote_endpoints)) == 3)
        assert not etcd.keys(KEYS.remote_backends)


class LateEtcd(FakeEtcd):
    """etcd at which one transaction hangs until its caller has given up."""

    hangs = False
    late: Txn | None = None

    async def txn(self, txn: Txn) -> TxnResult:
        if self.hangs:
            self.hangs, self.late = False, txn
            raise Unavailable("etcd", "no answer")
        return await super().txn(txn)


@in_fake_time
async def test_delayed_mesh_import_write_does_not_recreate_deleted_object() -> None:
    etcd = LateEtcd()
    async with open_home(etcd) as home:
        export, etcd.hangs = await home.join(*SMALL), True
        await export.write(endpoint(6))
        await home.has(keys_of(*SMALL, endpoint(6)))
        await export.write(gone(endpoint(6)))
        await home.has(keys_of(*SMALL))
        assert etcd.late is not None
        assert not etcd.apply(etcd.late).succeeded


@in_fake_time
async def test_mesh_import_batches_changes_without_splitting_remote_transactions() -> None:
    """Queued changes are written in batches, and a batch never splits a remote transaction."""
    etcd = FakeEtcd()
    async with open_home(etcd) as home:
        export, etcd.away = await home.join(*SMALL), True
        await export.write(endpoint(6))
        await asyncio.sleep(0.1)
        written = len(home.revisions)
        for first in range(100, 300, 50):
            await export.write(*map(endpoint, range(first, first + 50)))
        await asyncio.sleep(0.1)
        etcd.away = False
        await home.has(keys_of(*SMALL, *map(endpoint, (6, *range(100, 300)))))
        assert [len(keys) for keys in home.revisions[written + 1 :]] == [100, 100]


@in_fake_time
async def test_short_lived_mesh_connections_do_not_reset_reconnect_backoff() -> None:
    """The remote closes every connection right after accepting it; the backoff must still grow."""
    async with open_home() as home:
        await home.join(*SMALL)
        remote = home.remotes["b"]
        for _ in range(240):
            remote.restore({})
            await asyncio.sleep(0.5)
        assert 10 < len(remote.dials) < 35
        assert remote.lists == 1


@in_fake_time
async def test_mesh_reconnects_to_many_clusters_are_staggered() -> None:
    """Reconnections are jittered, and the number of concurrent lists is limited."""
    async with open_home() as home:
        for name in "bcdefghijklmnopqrstu":
            remote = home.remotes[name] = FakeRemote()
            remote.page_seconds, remote.is_cut, export = 3.0, True, Export(remote, name)
            await export.claim()
            home.pulsing.add(export)
            await home.connect(membership(name))
        await asyncio.sleep(5)
        most = 0
        for remote in home.remotes.values():
            remote.is_cut = False
        while not all(each.standing.reach is Reach.READY for each in home.imports.reports()):
            most = max(most, sum(remote.listing for remote in home.remotes.values()))
            await asyncio.sleep(0.1)
        assert (most, now() < 30) == (MAX_CONCURRENT_LISTS, True)
        assert len({remote.dials[-1] for remote in home.remotes.values()}) == 20


@in_fake_time
async def test_stalled_mesh_list_requests_do_not_block_other_remote_clusters() -> None:
    async with open_home() as home:
        for name in "cdefghijklmnopqr":
            home.remotes[name] = FakeRemote()
            home.remotes[name].page_seconds, home.remotes[name].page_count = 2.9, 1000
            await home.connect(membership(name))
        await asyncio.sleep(10)
        began = now()
        await home.join(*SMALL)
        assert now() - began < 2


@in_fake_time
async def test_remote_cluster_changes_on_slow_link_arrive_without_relist() -> None:
    async with open_home() as home:
        export = await home.join(*SMALL)
        home.remotes["b"].answer_seconds = 10.0
        await export.write(endpoint(6))
        await home.has(keys_of(*SMALL, endpoint(6)))
        assert home.remotes["b"].lists == 1


@in_fake_time
async def test_flooding_remote_cluster_is_throttled_without_blocking_others() -> None:
    async with open_home(most_bytes=20_000, most_bytes_per_second=1000) as home:
        flooder, other = await home.join(*SMALL), await home.join(name="c")
        for turn in range(400):
            await flooder.write(identity(1, f"k8s:turn={turn:01000};"))
            await asyncio.sleep(0.05)
        assert home.metric("changes_total") < 100
        assert home.metric("throttled_seconds_total") > 10
        await other.write(node(7, pod_cidrs=()))
        await asyncio.sleep(0.001)
        assert home.rows("c")
        await home.until(lambda: b"0399;" in home.rows()[identity(1)[0]])


@in_fake_time
async def test_mesh_import_at_memory_limit_keeps_existing_objects() -> None:
    async with open_home(most_bytes=2000) as home:
        export, junk = await home.join(*SMALL), [(f"nodes/junk{each}", b"?") for each in range(60)]
        for row in junk:
            await export.write(row)
            await asyncio.sleep(0.1)
        await home.reaches(Reach.SILENT)
        assert b"raise the mesh component's setting most_bytes" in home.cache.imported[KEYS.standings + "b"]
        assert home.metric("refused_rows") < 20
        await export.write(*map(gone, junk))
        await home.reaches(Reach.READY)
        assert (home.metric("refused_rows"), home.vanished) == (0, [])

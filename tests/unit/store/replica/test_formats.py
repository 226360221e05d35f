"""Format versions in etcd: older keys are migrated, and a newer version stops a component."""

import asyncio

import msgspec
import pytest

from cilia.contracts.keys import Keys, RecordSummary
from cilia.contracts.permissions import in_etcd
from cilia.contracts.principals import ELECTED, Role
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.formats import FORMAT_VERSION, UnsupportedFormat
from cilia.store.kvstore import Txn, TxnResult
from cilia.store.replica.formats import KEYS_PER_TRANSACTION, upgrade_format
from cilia.store.replica.mirror import RESTORE_SECONDS
from tests.fakes.clock import in_fake_time, now
from tests.fakes.etcd import FakeEtcd
from tests.unit.store.replica.test_mirror import POD, POLICY, Follower, following

KEYS = Keys("test")
CURRENT, NEWER = b"%d" % FORMAT_VERSION, b"%d" % (FORMAT_VERSION + 1)
BOOK = KEYS.flows + "book"
LEASE_SECONDS = 30


async def add_leased_node(etcd: FakeEtcd, pods: int = 2) -> dict[str, bytes]:
    """Write a node as format version 1 did; return its keys and values."""
    lease = await etcd.grant(LEASE_SECONDS)
    names = [KEYS.nodes + "n1", KEYS.block("default", "10.0.0.0/26")]
    written = {key: key.encode() for key in (*names, *(f"{KEYS.endpoints}n1/{pod}" for pod in range(pods)))}
    await etcd.put_many(written.items(), lease)
    return written


def values(etcd: FakeEtcd) -> dict[str, bytes | None]:
    return {key: etcd.value(key) for key in etcd.keys("cilia/") if not key.startswith(KEYS.all_progress)}


@pytest.mark.parametrize("service", ELECTED)
async def test_component_writes_its_etcd_schema_version_once_under_permitted_key(service: Role) -> None:
    etcd = FakeEtcd()
    for _ in range(2):
        await upgrade_format(etcd, KEYS, service)
    assert (etcd.value(KEYS.format_version(service)), etcd.transactions) == (CURRENT, 1)
    assert KEYS.format_version(service).startswith(in_etcd(KEYS, service).write)


@pytest.mark.parametrize("writer", ["ipam", "policy"])
async def test_component_rejects_newer_etcd_schema_version_without_writing(writer: str) -> None:
    etcd = FakeEtcd()
    await add_leased_node(etcd)
    revision = etcd.set(KEYS.format_version(writer), NEWER)
    with pytest.raises(UnsupportedFormat, match=rf"etcd \(key .*/{writer}/format\) has format version {int(NEWER)}"):
        await upgrade_format(etcd, KEYS, "ipam")
    assert etcd.revision == revision


async def test_newer_etcd_schema_version_written_during_startup_is_not_overwritten() -> None:
    etcd = FakeEtcd()
    etcd.before_txn.append(lambda: etcd.set(KEYS.format_version("policy"), NEWER))
    with pytest.raises(UnsupportedFormat):
        await upgrade_format(etcd, KEYS, "policy")
    assert etcd.value(KEYS.format_version("policy")) == NEWER


@in_fake_time
async def test_running_replica_stops_before_reading_etcd_keys_of_newer_schema() -> None:
    etcd = FakeEtcd(now)
    follower = Follower(etcd)
    running = asyncio.create_task(follower.run())
    await asyncio.sleep(1)
    await etcd.put_many({KEYS.format_version("policy"): NEWER, POLICY: b"newer"}.items())
    with pytest.raises(UnsupportedFormat):
        await asyncio.wait_for(running, 1)
    assert follower.rows == {}


@in_fake_time
async def test_etcd_migration_detaches_keys_from_lease_without_recreating_them() -> None:
    etcd = FakeEtcd(now)
    written = await add_leased_node(etcd)
    reference, created = KEYS.identity_refs + "256/tool", etcd.revision
    etcd.set(reference, b"", await etcd.grant(LEASE_SECONDS))
    for service in ("ipam", "identity"):
        await upgrade_format(etcd, KEYS, service)
    await asyncio.sleep(2 * LEASE_SECONDS)
    assert values(etcd) == written | {reference: b""}
    assert etcd.records[KEYS.nodes + "n1"].create_revision == created


class SlowEtcd(FakeEtcd):
    async def txn(self, txn: Txn) -> TxnResult:
        await asyncio.sleep(LEASE_SECONDS / 3)
        return await super().txn(txn)


@in_fake_time
async def test_no_etcd_key_expires_during_migration_longer_than_lease_ttl() -> None:
    etcd = SlowEtcd(now)
    written = await add_leased_node(etcd, pods=2 * KEYS_PER_TRANSACTION)
    await upgrade_format(etcd, KEYS, "ipam")
    await asyncio.sleep(2 * LEASE_SECONDS)
    assert values(etcd) == written


async def test_endpoint_update_during_etcd_migration_is_preserved() -> None:
    etcd = FakeEtcd()
    written = await add_leased_node(etcd)
    gone, changed = KEYS.endpoints + "n1/0", KEYS.endpoints + "n1/1"
    etcd.before_txn.append(lambda: (etcd.remove(gone), etcd.set(changed, b"new", etcd.records[changed].lease)))
    await upgrade_format(etcd, KEYS, "ipam")
    del written[gone]
    assert values(etcd) == written | {changed: b"new"}
    assert not any(record.lease for record in etcd.records.values())


@pytest.mark.parametrize("completed", range(3))
async def test_interrupted_etcd_migration_is_completed_at_the_next_start(completed: int) -> None:
    etcd = FakeEtcd()
    await add_leased_node(etcd)
    etcd.failures += [*[None] * completed, Unavailable("etcd", "it is away")]
    with pytest.raises(Unavailable):
        await upgrade_format(etcd, KEYS, "ipam")
    await upgrade_format(etcd, KEYS, "ipam")
    assert not any(record.lease for record in etcd.records.values())


@in_fake_time
async def test_etcd_backup_with_schema_v1_is_migrated_when_restored_at_runtime() -> None:
    etcd = FakeEtcd(now)
    await add_leased_node(etcd)
    backup = etcd.back_up()
    await upgrade_format(etcd, KEYS, "ipam")
    async with following(etcd, "ipam"):
        etcd.restore(backup)
        await asyncio.sleep(RESTORE_SECONDS + 2 * LEASE_SECONDS)
        assert etcd.value(POD) is not None
        assert etcd.value(KEYS.format_version("ipam")) == CURRENT


@pytest.mark.parametrize(
    ("summary", "merged"), [(None, RecordSummary(100, 2)), (RecordSummary(500, 3), RecordSummary(100, 5))]
)
async def test_etcd_migration_keeps_start_time_of_flow_recording(
    summary: RecordSummary | None, merged: RecordSummary
) -> None:
    etcd = FakeEtcd()
    etcd.set(BOOK, b'{"since_ns":100,"evicted":2}')
    if summary:
        etcd.set(KEYS.flow_summary, msgspec.json.encode(summary))
    await upgrade_format(etcd, KEYS, "recorder")
    assert values(etcd) == {KEYS.flow_summary: msgspec.json.encode(merged)}


async def test_etcd_migration_keeps_unreadable_legacy_flow_summary(caplog: pytest.LogCaptureFixture) -> None:
    etcd = FakeEtcd()
    etcd.set(BOOK, b"{")
    await upgrade_format(etcd, KEYS, "recorder")
    assert values(etcd) == {BOOK: b"{"}
    assert BOOK in caplog.text

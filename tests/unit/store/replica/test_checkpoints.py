"""Tests the lookup of a checkpoint's revision in the history of a real etcd."""

import pytest

from cilia.contracts.keys import Keys
from cilia.contracts.recovery import Checkpoint
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from cilia.store.replica import barrier
from laboratory.programs.servers import start_etcd

KEYS = Keys("test")


@pytest.fixture
async def etcd(tmp_path, monkeypatch):
    monkeypatch.setattr(barrier, "LOOKUP_SECONDS", 30)
    with start_etcd(tmp_path) as server:
        async with connect_kvstore(EtcdConfig(endpoints=(server.address,))) as etcd:
            yield etcd


async def is_lost(etcd, revision: int) -> bool:
    return await barrier.ChangeLookup(etcd, KEYS).is_lost(Checkpoint(revision, "ipam-1"))


async def test_checkpoint_is_lost_if_its_revision_is_a_lease_expiry_or_another_program_s_write(etcd):
    lease = await etcd.grant(60)
    elected = await etcd.put(KEYS.leader("ipam"), b"", lease)
    await etcd.revoke(lease)
    foreign = await etcd.put("registry/pods", b"")
    await etcd.put(KEYS.endpoints + "n1/1", b"")
    deleted = await etcd.delete(KEYS.endpoints + "n1/1")
    lost = [each for each in range(elected, deleted + 1) if await is_lost(etcd, each)]
    assert lost == [elected + 1, foreign]


async def test_checkpoint_is_not_lost_if_its_deletion_was_compacted(etcd):
    await etcd.put(KEYS.endpoints + "n1/1", b"")
    deleted = await etcd.delete(KEYS.endpoints + "n1/1")
    await etcd.put(KEYS.endpoints + "n1/2", b"")
    await etcd.compact(deleted)
    assert not await is_lost(etcd, deleted)

"""Tests that removing a node deletes all its records atomically, and no other node's."""

from random import Random

import msgspec
import pytest

from cilia.contracts.ids import EndpointId, Incarnation, NodeName
from cilia.contracts.ipam import GrowBlocks, RegisterNode
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Node, Pool, Staleness
from cilia.runtime.errors import Refused, TooContended, Unavailable
from cilia.store.kvstore import Reset, absent, present
from cilia.store.replica.informer import apply_events
from cilia.store.replica.unreadable import Unreadable
from services.ipam.cache import IpamCache
from services.ipam.grants import BlockAllocator
from services.ipam.removal import ATTEMPTS, BLOCKS_PER_TXN, NodeRemover
from tests.fakes.clock import in_fake_time, now
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")
N1, N10 = NodeName("n1"), NodeName("n10")


class Setting:
    """Two nodes with endpoints, one of them stale."""

    def __init__(self) -> None:
        self.etcd, self.cache = FakeEtcd(now), IpamCache(KEYS)
        self.etcd.set(KEYS.pool("default"), msgspec.json.encode(Pool("10.0.0.0/8", 28)))
        self.catch_up()
        self.grants = BlockAllocator(self.etcd, KEYS, self.cache, Random(1))
        self.removal = NodeRemover(self.etcd, KEYS, self.cache, Random(1))
        self.incarnations: dict[NodeName, Incarnation] = {}

    def catch_up(self) -> None:
        apply_events(self.cache, Reset(self.etcd.revision, tuple(self.etcd.records.values())), Unreadable())

    async def fill(self) -> list[str]:
        """Return what is there without node n1."""
        for name in (N10, N1):
            entered = await self.grants.register(RegisterNode(name, "192.0.2.1"))
            self.incarnations[name] = entered.incarnation
            for number in (1, 2):
                self.etcd.set(KEYS.endpoint(name, EndpointId(number)), b"{}")
            self.catch_up()
            if name == N10:
                others = self.etcd.keys()
        self.etcd.set(KEYS.stale_node(N1), msgspec.json.encode(Staleness(1)))
        return others


@in_fake_time
async def test_node_removal_deletes_all_etcd_keys_in_one_transaction() -> None:
    setting = Setting()
    others = await setting.fill()
    before = setting.etcd.revision
    assert await setting.removal.remove(N1) == before + 1 == setting.etcd.revision
    assert setting.etcd.keys() == sorted([*others, KEYS.former_grant(N1)])


@in_fake_time
async def test_node_leave_request_deletes_its_etcd_keys_idempotently() -> None:
    setting = Setting()
    others = await setting.fill()
    for _ in range(2):
        await setting.removal.unregister(N1, Incarnation(0), only_stale=False)
    assert setting.etcd.keys() == others


@in_fake_time
async def test_late_leave_request_from_previous_node_registration_is_ignored() -> None:
    setting = Setting()
    await setting.fill()
    everything = setting.etcd.keys()
    late = Incarnation(setting.incarnations[N1] - 1)
    await setting.removal.remove(N1, late)
    assert setting.etcd.keys() == everything


@in_fake_time
async def test_failed_etcd_precondition_prevents_node_removal() -> None:
    setting = Setting()
    await setting.fill()
    everything = setting.etcd.keys()
    assert await setting.removal.remove(N1, conditions=[absent(KEYS.node(N10))]) is None
    assert setting.etcd.keys() == everything
    assert await setting.removal.remove(N1, conditions=[present(KEYS.node(N10))])


@in_fake_time
async def test_heartbeat_during_node_removal_cancels_the_removal() -> None:
    setting = Setting()
    await setting.fill()
    setting.etcd.before_txn.append(lambda: setting.etcd.remove(KEYS.stale_node(N1)))
    with pytest.raises(Refused, match="is not stale"):
        await setting.removal.unregister(N1, Incarnation(0), only_stale=True)
    with pytest.raises(Refused, match="is not stale"):
        await setting.removal.unregister(N1, Incarnation(0), only_stale=True)
    assert setting.etcd.value(KEYS.node(N1)) is not None


@in_fake_time
async def test_node_removal_retries_etcd_write_conflicts_up_to_limit() -> None:
    setting = Setting()
    await setting.fill()

    def change() -> None:
        setting.etcd.set(KEYS.node(N1), setting.etcd.value(KEYS.node(N1)) + b" " * setting.etcd.revision)  # type: ignore[operator]

    setting.etcd.before_txn = [change] * ATTEMPTS
    with pytest.raises(TooContended, match="failed to remove node n1"):
        await setting.removal.remove(N1)
    setting.etcd.before_txn = [change]
    assert await setting.removal.remove(N1)


@in_fake_time
async def test_interrupted_batched_pod_cidr_removal_is_resumed() -> None:
    setting = Setting()
    others = await setting.fill()
    incarnation = setting.incarnations[N1]
    for _ in range(2 * BLOCKS_PER_TXN):
        await setting.grants.grant_block(GrowBlocks(N1, incarnation, "default"))
        setting.catch_up()
    setting.etcd.failures = [None, Unavailable("etcd", "gone")]
    with pytest.raises(Unavailable):
        await setting.removal.remove(N1)
    row = msgspec.json.decode(setting.etcd.value(KEYS.node(N1)) or b"", type=Node)
    assert len(row.pod_cidrs) == BLOCKS_PER_TXN + 1
    assert len(setting.etcd.keys(KEYS.blocks)) == len(row.pod_cidrs) + 1
    assert setting.etcd.keys(KEYS.endpoints_of(N1)) == []
    await setting.removal.remove(N1)
    assert setting.etcd.keys() == sorted([*others, KEYS.former_grant(N1)])

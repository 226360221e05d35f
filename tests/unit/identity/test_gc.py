"""Garbage collection and backfill against a fake etcd, round by round in fake time."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import msgspec

from cilia.contracts.identities import host_range, node_range, prefix_range
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Node, PolicyObject
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Op, put, replicate
from cilia.store.replica.informer import apply_events
from cilia.store.replica.unreadable import Unreadable
from laboratory.wait import wait_until
from services.identity.address_labels import prefix_labels
from services.identity.allocator import Allocator
from services.identity.backfill import ROUND_SECONDS, Backfill
from services.identity.cache import IdentityCache
from services.identity.gc import GCCounters, IdentityGC
from tests.fakes.clock import end, in_fake_time, settle
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")
WEB = "k8s:app=web;"
ROUND = 10.0


class Replica:
    """A cache that follows etcd, its garbage collection, and its allocators."""

    def __init__(self, etcd: FakeEtcd) -> None:
        self.etcd = etcd
        self.cache = IdentityCache(KEYS)
        self.leading = True
        self.counters = GCCounters()
        self.gc = IdentityGC(
            etcd,
            KEYS,
            self.cache,
            elected=lambda: self.leading,
            round_seconds=ROUND,
            steps_per_second=100.0,
            counters=self.counters,
        )
        self.pods = self._allocator(range(256, 400))
        self.backfill = Backfill(
            self._allocator(prefix_range()),
            self._allocator(node_range()),
            self._allocator(host_range()),
            self.cache,
            elected=lambda: self.leading,
        )

    def _allocator(self, numbers: range) -> Allocator:
        return Allocator(self.etcd, KEYS, self.cache, numbers, Random(1))

    async def follow(self) -> None:
        async for step in replicate(self.etcd, KEYS.root, self.cache.prefixes):
            apply_events(self.cache, step, Unreadable())

    async def allocate(self, labels: str, holder: str = "h") -> Identity:
        def use(identity: Identity) -> Op:
            return put(KEYS.identity_ref(identity, holder), b"")

        number, _ = await self.pods.allocate(labels, use)
        return number


@asynccontextmanager
async def running(etcd: FakeEtcd) -> AsyncIterator[Replica]:
    replica = Replica(etcd)
    tasks = [asyncio.create_task(loop()) for loop in (replica.follow, replica.gc.run, replica.backfill.run)]
    await settle()
    try:
        yield replica
    finally:
        await end(*tasks)


def identities(etcd: FakeEtcd) -> list[str]:
    return etcd.keys(KEYS.identities)


@in_fake_time
async def test_unused_identity_is_marked_then_deleted_two_gc_rounds_later() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        number, _ = await replica.pods.reserve(WEB)
        await asyncio.sleep(ROUND + 1)
        assert etcd.keys(KEYS.identities_unused) == [KEYS.identity_unused(number)]
        await asyncio.sleep(ROUND)
        assert identities(etcd) == [KEYS.identity(number)]
        await asyncio.sleep(ROUND)
        assert etcd.keys(KEYS.root) == []
        assert (replica.counters.marked, replica.counters.deleted) == (1, 1)


@in_fake_time
async def test_gc_never_deletes_used_identity() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        await replica.allocate(WEB)
        await asyncio.sleep(20 * ROUND)
        assert len(identities(etcd)) == 1
        assert (replica.counters.marked, replica.counters.deleted) == (0, 0)


@in_fake_time
async def test_identity_reuse_between_gc_rounds_cancels_pending_deletion() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        number, _ = await replica.pods.reserve(WEB)
        await asyncio.sleep(ROUND + 1)
        assert await replica.allocate(WEB) == number
        await asyncio.sleep(5 * ROUND)
        assert identities(etcd) == [KEYS.identity(number)]
        assert etcd.keys(KEYS.identities_unused) == []


@in_fake_time
async def test_identity_reused_concurrently_with_gc_delete_is_kept() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        number, _ = await replica.pods.reserve(WEB)
        await asyncio.sleep(2 * ROUND + 1)
        etcd.before_txn.append(
            lambda: (etcd.remove(KEYS.identity_unused(number)), etcd.set(KEYS.identity_ref(number, "h"), b""))
        )
        await asyncio.sleep(ROUND)
        assert identities(etcd) == [KEYS.identity(number)]
        assert replica.counters.kept == 1


@in_fake_time
async def test_gc_keeps_identity_whose_reference_is_in_etcd_but_not_yet_cached() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        number, _ = await replica.pods.reserve(WEB)
        await asyncio.sleep(2 * ROUND + 1)
        etcd.before_txn.append(lambda: etcd.set(KEYS.identity_ref(number, "h"), b""))  # and the mark still stands
        await asyncio.sleep(ROUND)
        assert identities(etcd) == [KEYS.identity(number)]
        assert replica.counters.kept == 1
        assert replica.counters.kept == 1


@in_fake_time
async def test_new_leader_restarts_identity_gc_grace_period() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        await replica.pods.reserve(WEB)
        await asyncio.sleep(ROUND + 1)
        replica.leading = False
        await asyncio.sleep(5 * ROUND)
        assert len(identities(etcd)) == 1
        replica.leading = True
        await asyncio.sleep(ROUND)
        assert len(identities(etcd)) == 1, "its first round only looks"
        await asyncio.sleep(ROUND)
        assert identities(etcd) == []


@in_fake_time
async def test_identity_gc_resumes_in_next_round_after_etcd_outage() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        for number in range(3):
            await replica.pods.reserve(f"k8s:app=a{number};")
        etcd.failures = [None, Unavailable("etcd", "gone")]
        await asyncio.sleep(ROUND + 1)
        assert replica.counters.failed_rounds == 1
        await asyncio.sleep(3 * ROUND)
        assert identities(etcd) == []


@in_fake_time
async def test_gc_marker_of_deleted_identity_is_removed_unless_identity_reappears() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        for number in (300, 301):
            etcd.set(KEYS.identity_unused(Identity(number)), b"")
        await asyncio.sleep(ROUND - 0.5)
        etcd.before_txn.append(lambda: etcd.set(KEYS.identity(Identity(300)), b"k8s:app=back;"))
        await asyncio.sleep(1)
        assert etcd.keys(KEYS.identity_unused(Identity(301))) == []
        assert etcd.keys(KEYS.identity_unused(Identity(300))) != []
        assert replica.counters.kept == 1


@in_fake_time
async def test_identity_gc_round_stops_on_leadership_loss() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        for number in range(50):
            await replica.pods.reserve(f"k8s:app=a{number};")
        await asyncio.sleep(ROUND + 0.105)
        replica.leading = False
        await asyncio.sleep(5 * ROUND)
        assert 0 < replica.counters.marked < 50
        assert len(identities(etcd)) == 50


@in_fake_time
async def test_identity_gc_writes_are_rate_limited() -> None:
    etcd = FakeEtcd()
    async with running(etcd) as replica:
        for number in range(100):
            await replica.pods.reserve(f"k8s:app=a{number};")
        await asyncio.sleep(ROUND + 0.505)
        assert 45 <= replica.counters.marked <= 55


@in_fake_time
async def test_used_identity_survives_any_interleaving_with_gc() -> None:
    chance, etcd = random.Random(3), FakeEtcd()
    async with running(etcd) as first, running(etcd) as second:

        async def use_and_leave(replica: Replica, number: int) -> None:
            for _ in range(30):
                labels = f"k8s:app=a{number % 4};"
                identity = await replica.allocate(labels, f"h{number}")
                await asyncio.sleep(chance.uniform(0, 2 * ROUND))
                assert etcd.value(KEYS.identity(identity)) == labels.encode()
                etcd.remove(KEYS.identity_ref(identity, f"h{number}"))
                await asyncio.sleep(chance.uniform(0, 3 * ROUND))

        await asyncio.gather(*(use_and_leave((first, second)[number % 2], number) for number in range(6)))
        assert first.counters.deleted + second.counters.deleted > 5
        await asyncio.sleep(4 * ROUND)
        assert identities(etcd) == []


@in_fake_time
async def test_missing_cidr_and_node_identities_are_backfilled() -> None:
    etcd = FakeEtcd()
    policy = PolicyObject("NetworkPolicy", "shop", "p", "{}", prefixes=("10.0.0.0/8",))
    async with running(etcd) as replica:
        etcd.set(KEYS.policy("NetworkPolicy/shop/p"), msgspec.json.encode(policy))
        etcd.set(KEYS.node(NodeName("n1")), msgspec.json.encode(Node(NodeName("n1"), "192.0.2.1", labels=("zone=a",))))
        await asyncio.sleep(ROUND_SECONDS + 0.1)
        numbers = sorted(int(key.rpartition("/")[2]) for key in identities(etcd))
        assert [numbers[0] in prefix_range(), numbers[1] in node_range()] == [True, True]
        assert replica.cache.missing_label_sets() == ()
        await asyncio.sleep(5 * ROUND)
        assert len(identities(etcd)) == 2
        etcd.remove(KEYS.policy("NetworkPolicy/shop/p"))
        await asyncio.sleep(5 * ROUND)
        assert [int(key.rpartition("/")[2]) in node_range() for key in identities(etcd)] == [True]


@in_fake_time
async def test_only_leader_resumes_allocating_missing_identities_after_etcd_outage() -> None:
    etcd = FakeEtcd()
    policy = PolicyObject("NetworkPolicy", "shop", "p", "{}", prefixes=("10.0.0.0/8", "fd00::/8"))
    async with running(etcd) as replica:
        replica.leading = False
        etcd.set(KEYS.policy("NetworkPolicy/shop/p"), msgspec.json.encode(policy))
        await asyncio.sleep(3 * ROUND_SECONDS)
        assert identities(etcd) == []
        replica.leading = True
        etcd.failures = [Unavailable("etcd", "gone")]
        await asyncio.sleep(2 * ROUND_SECONDS + 0.1)
        assert len(identities(etcd)) == 2


@in_fake_time
async def test_cidr_identity_reserved_just_before_gc_round_is_not_marked_unused() -> None:
    etcd, labels = FakeEtcd(), prefix_labels("192.0.2.0/24")
    async with running(etcd) as replica:
        for _ in range(3):
            await asyncio.sleep(ROUND - 1)
            number, _ = await replica.backfill.prefixes.reserve(labels)
            await asyncio.sleep(1.1)
            assert etcd.keys(KEYS.identities_unused) == []
        await asyncio.sleep(ROUND)
        assert etcd.keys(KEYS.identities_unused) == [KEYS.identity_unused(number)]


@in_fake_time
async def test_cidr_identity_reserved_during_gc_round_is_not_marked_unused() -> None:
    etcd, labels = FakeEtcd(), [prefix_labels(f"192.0.2.{each}/32") for each in range(100)]
    async with running(etcd) as replica:
        numbers = [(await replica.backfill.prefixes.reserve(each))[0] for each in labels]
        await wait_until(lambda: replica.counters.marked, seconds=3 * ROUND)
        assert numbers[-1] not in replica.cache.marks
        await replica.backfill.prefixes.reserve(labels[-1])
        await asyncio.sleep(2)
        assert set(replica.cache.marks) == set(numbers[:-1])

"""Tests that each label set gets exactly one identity, even when replicas allocate concurrently."""

import asyncio
import random
from random import Random

import msgspec
import pytest

from cilia.contracts.ids import Identity, Incarnation, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Node
from cilia.runtime.errors import NotRegistered, TooContended, Unavailable
from cilia.store.kvstore import Changes, Event, Op, Record, Reset, Txn, TxnResult, put
from cilia.store.replica.informer import apply_events
from cilia.store.replica.unreadable import Unreadable
from services.identity.allocator import ATTEMPTS, Allocator
from services.identity.cache import IdentityCache
from services.identity.errors import IdentitiesExhausted
from services.identity.member import Member
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")
WEB, DB = "k8s:app=web;", "k8s:app=db;"
NUMBERS = range(256, 266)


class Replica:
    """An allocator and its cache, which learns of etcd when the test says so."""

    def __init__(self, etcd: FakeEtcd, numbers: range = NUMBERS, seed: int = 1) -> None:
        self.etcd = etcd
        self.cache = IdentityCache(KEYS)
        self.allocator = Allocator(etcd, KEYS, self.cache, numbers, Random(seed))

    def catch_up(self) -> None:
        apply_events(self.cache, Reset(self.etcd.revision, tuple(self.etcd.records.values())), Unreadable())

    async def allocate(self, labels: str, holder: str = "h", member: Member | None = None) -> Identity:
        number, _ = await self.allocator.allocate(labels, refer(holder), member)
        return number


def refer(holder: str):  # type: ignore[no-untyped-def]
    def use(identity: Identity) -> Op:
        return put(KEYS.identity_ref(identity, holder), b"")

    return use


def allocated(etcd: FakeEtcd) -> dict[str, int]:
    """Return the numbers by label set; checks that both directions agree."""
    found = {
        (etcd.value(key) or b"").decode(): int(key.removeprefix(KEYS.identities)) for key in etcd.keys(KEYS.identities)
    }
    values = {
        key.removeprefix(KEYS.identity_values): int(etcd.value(key) or 0) for key in etcd.keys(KEYS.identity_values)
    }
    assert found == values
    return found


@in_fake_time
async def test_new_identity_and_reference_are_written_in_one_transaction() -> None:
    etcd = FakeEtcd()
    number, revision = await Replica(etcd).allocator.allocate(WEB, refer("n1"))
    assert number in NUMBERS
    assert allocated(etcd) == {WEB: number}
    assert etcd.value(KEYS.identity_ref(number, "n1")) == b""
    assert (etcd.transactions, revision) == (1, etcd.revision)


@in_fake_time
async def test_known_label_set_reuses_its_identity_in_one_etcd_transaction() -> None:
    etcd = FakeEtcd()
    replica = Replica(etcd)
    number = await replica.allocate(WEB)
    replica.catch_up()
    etcd.transactions = 0
    assert await replica.allocate(WEB, "other") == number
    assert etcd.transactions == 1


@in_fake_time
async def test_lagging_replica_finds_identity_allocated_by_another() -> None:
    etcd = FakeEtcd()
    number = await Replica(etcd, seed=1).allocate(WEB)
    assert await Replica(etcd, seed=2).allocate(WEB) == number


@in_fake_time
async def test_concurrently_taken_identity_id_is_not_reused() -> None:
    etcd = FakeEtcd()
    first, second = Replica(etcd, seed=1), Replica(etcd, seed=1)  # both draw the same numbers
    web, db = await first.allocate(WEB), await second.allocate(DB)
    assert web != db
    assert allocated(etcd) == {WEB: web, DB: db}


@in_fake_time
async def test_cached_but_deleted_identity_is_reallocated() -> None:
    etcd = FakeEtcd()
    replica = Replica(etcd)
    old = await replica.allocate(WEB)
    replica.catch_up()
    for key in (KEYS.identity(old), KEYS.identity_value(WEB)):
        etcd.remove(key)
    apply_events(
        replica.cache,
        Changes(etcd.revision, etcd.revision, (Event(Record(KEYS.identity(old), b"", 0, 9), True),)),
        Unreadable(),
    )
    new = await replica.allocate(WEB)
    assert allocated(etcd) == {WEB: new}


@in_fake_time
async def test_using_identity_cancels_its_pending_garbage_collection() -> None:
    etcd = FakeEtcd()
    replica = Replica(etcd)
    number = await replica.allocate(WEB)
    etcd.set(KEYS.identity_unused(number), b"")
    replica.catch_up()
    await replica.allocate(WEB, "again")
    assert etcd.value(KEYS.identity_unused(number)) is None


@in_fake_time
async def test_preallocated_identity_has_no_reference_key_in_etcd() -> None:
    etcd = FakeEtcd()
    number, _ = await Replica(etcd).allocator.reserve(WEB)
    assert allocated(etcd) == {WEB: number}
    assert etcd.keys(KEYS.identity_refs) == []


@in_fake_time
async def test_exhausted_identity_range_fails_only_for_new_label_sets() -> None:
    etcd = FakeEtcd()
    replica = Replica(etcd, range(256, 258))
    for labels in (WEB, DB):
        await replica.allocate(labels)
        replica.catch_up()
    with pytest.raises(IdentitiesExhausted, match=r"all 2 identities \(256 to 257\) are in use"):
        await replica.allocate("k8s:app=more;")
    assert await replica.allocate(WEB, "again") in (256, 257)


@in_fake_time
async def test_identity_allocation_requires_current_node_registration() -> None:
    etcd = FakeEtcd()
    node = NodeName("n1")
    blocks = msgspec.json.encode(Node(node, "192.0.2.1", pod_cidrs=("10.1.0.0/28",)))
    made = Incarnation(etcd.set(KEYS.node(node), blocks))
    member = Member(KEYS, node, made)
    number = await Replica(etcd).allocate(WEB, "n1", member)
    etcd.set(KEYS.node(node), blocks.replace(b"/28", b"/27"))  # another block: the same member
    assert await Replica(etcd).allocate(WEB, "again", member) == number
    etcd.remove(KEYS.node(node))
    before = etcd.keys()
    for removed in (True, False):
        for labels in (WEB, "k8s:app=new;"):
            with pytest.raises(
                NotRegistered, match=f"used registration {made}, which is no longer valid.*; register again"
            ):
                await Replica(etcd).allocate(labels, "n1", member)
        assert etcd.keys() == before
        if removed:
            etcd.set(KEYS.node(node), blocks)
            before = etcd.keys()


def test_identity_allocation_treats_registration_id_zero_as_unregistered_node() -> None:
    with pytest.raises(NotRegistered):
        Member(KEYS, NodeName("n1"), Incarnation(0))


@in_fake_time
async def test_identity_allocation_fails_after_max_write_conflicts() -> None:
    etcd = FakeEtcd()
    replica = Replica(etcd, range(256, 256 + 4 * ATTEMPTS))

    def take_every_number() -> None:
        for number in replica.allocator.numbers:
            etcd.set(KEYS.identity(Identity(number)), b"another;")

    etcd.before_txn = [take_every_number] * ATTEMPTS
    with pytest.raises(TooContended, match=f"{ATTEMPTS} attempts conflicted with other writes"):
        await replica.allocate(WEB)


@in_fake_time
async def test_identity_allocation_raises_unavailable_when_etcd_is_unresponsive() -> None:
    etcd = FakeEtcd()
    etcd.failures = [Unavailable("etcd", "gone")]
    with pytest.raises(Unavailable):
        await Replica(etcd).allocate(WEB)


class DistantEtcd(FakeEtcd):
    """An etcd that takes its time, so that others come meanwhile."""

    async def txn(self, txn: Txn) -> TxnResult:
        await asyncio.sleep(0.01)
        return await super().txn(txn)


@in_fake_time
async def test_concurrent_pods_with_same_labels_create_identity_once() -> None:
    etcd = DistantEtcd()
    replica = Replica(etcd)
    numbers = await asyncio.gather(*(replica.allocate(WEB, f"pod-{number}") for number in range(100)))
    assert allocated(etcd) == {WEB: numbers[0]}
    assert set(numbers) == {numbers[0]}
    assert etcd.transactions == 100, "none is tried twice"


@in_fake_time
async def test_coalesced_identity_allocations_share_etcd_errors_but_not_node_errors() -> None:
    etcd = DistantEtcd()
    replica = Replica(etcd)
    stranger = Member(KEYS, NodeName("gone"), Incarnation(7))
    failed, *numbers = await asyncio.gather(
        replica.allocate(WEB, "a", stranger), *(replica.allocate(WEB, f"{n}") for n in range(3)), return_exceptions=True
    )
    assert isinstance(failed, NotRegistered)
    assert {*numbers} == {allocated(etcd)[WEB]}
    etcd.failures = [Unavailable("etcd", "gone")]
    outcomes = await asyncio.gather(*(replica.allocate(DB, f"{n}") for n in range(3)), return_exceptions=True)
    assert [type(each) for each in outcomes] == [Unavailable] * 3


@pytest.mark.parametrize("seed", range(6))
def test_racing_replicas_keep_labels_and_identities_one_to_one(seed: int) -> None:
    @in_fake_time
    async def run() -> None:
        chance, etcd = random.Random(seed), FakeEtcd()
        replicas = [Replica(etcd, range(256, 300), number) for number in range(3)]
        given: dict[str, set[Identity]] = {}

        async def work(replica: Replica) -> None:
            for turn in range(40):
                labels = f"k8s:app=a{chance.randrange(25)};"
                try:
                    number = await replica.allocate(labels, f"h{turn}")
                except (TooContended, Unavailable):
                    continue
                given.setdefault(labels, set()).add(number)
                if chance.random() < 0.3:
                    replica.catch_up()
                await asyncio.sleep(chance.random() / 100)

        etcd.failures = [chance.choice([None, None, None, Unavailable("etcd", "gone")]) for _ in range(100)]
        await asyncio.gather(*map(work, replicas))
        numbers = allocated(etcd)
        assert all(found == {numbers[labels]} for labels, found in given.items())
        assert len(set(numbers.values())) == len(numbers)

    run()


def test_cached_identity_has_etcd_revision_of_its_id_to_labels_key() -> None:
    cache = IdentityCache(KEYS)
    cache.put(KEYS.identity(Identity(256)), WEB.encode(), Revision(5))
    assert cache.unused() == {256: 5}

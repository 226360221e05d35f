"""Tests that concurrent node registrations and block requests never allocate a block twice."""

import random
from collections.abc import Callable, Coroutine, Mapping
from ipaddress import ip_network
from itertools import permutations
from random import Random
from typing import Any

import msgspec
import pytest

from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName
from cilia.contracts.ipam import GrowBlocks, RegisterNode
from cilia.contracts.keys import Block, FormerGrant, Keys
from cilia.contracts.tables import Endpoint, Node, Pool
from cilia.runtime.errors import NotRegistered, Refused, TooContended, Unavailable
from cilia.store.kvstore import Reset, Txn, delete
from cilia.store.replica.informer import apply_events
from cilia.store.replica.live_rows import plan_writes
from cilia.store.replica.unreadable import Unreadable
from services.ipam.cache import IpamCache
from services.ipam.errors import (
    AddressNotFree,
    BadField,
    BlockInUse,
    BlockNotOwned,
    BlockQuotaExceeded,
    NodeConflict,
    NoSuchNode,
    NoSuchPool,
    PoolExhausted,
    WrongFamily,
)
from services.ipam.grants import ATTEMPTS, BlockAllocator, Registration
from services.ipam.removal import NodeRemover
from tests.fakes.clock import in_fake_time, now
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")
N1, N2 = NodeName("n1"), NodeName("n2")
BLOCKS = [f"10.244.0.{first}/26" for first in (0, 64, 128, 192)]
"""Blocks of the default pool."""


class Replica:
    """Grants and the cache beside them, which learns of etcd when the test says so."""

    def __init__(self, etcd: FakeEtcd) -> None:
        self.etcd = etcd
        self.cache = IpamCache(KEYS)
        self.grants = BlockAllocator(etcd, KEYS, self.cache, Random(1))
        self.removal = NodeRemover(etcd, KEYS, self.cache, Random(2))
        self.catch_up()

    def catch_up(self) -> None:
        apply_events(self.cache, Reset(self.etcd.revision, tuple(self.etcd.records.values())), Unreadable())


def cluster(**pools: str) -> FakeEtcd:
    etcd = FakeEtcd(now)
    for name, text in (pools or {"default": "10.244.0.0/24/26"}).items():
        cidr, _, length = text.rpartition("/")
        etcd.set(KEYS.pool(name), msgspec.json.encode(Pool(cidr, int(length))))
    return etcd


def request(name: str = N1, ipv4: str = "192.0.2.1", **fields: object) -> RegisterNode:
    return msgspec.structs.replace(RegisterNode(NodeName(name), ipv4), **fields)


def check(etcd: FakeEtcd) -> dict[str, str]:
    """Check that rows and blocks say the same; return the holder of each block."""
    blocks = [msgspec.json.decode(etcd.value(key) or b"", type=Block) for key in etcd.keys(KEYS.blocks)]
    rows = [msgspec.json.decode(etcd.value(key) or b"", type=Node) for key in etcd.keys(KEYS.nodes)]
    by_block = {block.cidr: str(block.node) for block in blocks}
    assert len(by_block) == len(blocks)
    assert by_block == {cidr: str(row.name) for row in rows for cidr in row.pod_cidrs}
    assert {record.lease for record in etcd.records.values()} == {0}, "something goes by itself"
    return by_block


@in_fake_time
async def test_node_registration_writes_node_and_pod_cidr_in_one_transaction() -> None:
    etcd = cluster()
    before = etcd.revision
    entered = await Replica(etcd).grants.register(request(labels=("zone=a",)))
    assert (entered.row.name, entered.row.labels, len(entered.row.pod_cidrs)) == (N1, ("zone=a",), 1)
    assert entered.revision == etcd.revision == before + 1
    assert entered.incarnation == etcd.records[KEYS.node(N1)].create_revision
    assert check(etcd) == {entered.row.pod_cidrs[0]: "n1"}
    former = msgspec.json.decode(etcd.value(KEYS.former_grant(N1)) or b"", type=FormerGrant)
    assert former.cidrs == entered.row.pod_cidrs


@in_fake_time
async def test_ipam_replica_with_stale_cache_allocates_no_cidr_from_deleted_pool() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    etcd.apply(Txn((), [delete(KEYS.pool("default"))]))
    with pytest.raises(TooContended):
        await replica.grants.register(request())
    assert not etcd.records


@in_fake_time
async def test_node_reregistration_keeps_its_pod_cidrs() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    first = await replica.grants.register(request())
    at = etcd.revision
    assert await replica.grants.register(request()) == first
    assert etcd.revision == at
    again = await replica.grants.register(request(labels=("zone=a",)))
    assert (again.incarnation, again.row.pod_cidrs, again.row.labels) == (
        first.incarnation,
        first.row.pod_cidrs,
        ("zone=a",),
    )


@in_fake_time
async def test_stored_node_has_routing_mode_of_latest_registration() -> None:
    grants = Replica(cluster()).grants
    for routing in ("vxlan:8472", "native"):
        assert (await grants.register(request(routing=routing))).row.routing == routing


@in_fake_time
async def test_stored_node_has_envoy_flag_of_latest_registration() -> None:
    grants = Replica(cluster()).grants
    for has_envoy in (True, False, True):
        assert (await grants.register(request(has_envoy=has_envoy))).row.has_envoy == has_envoy


@in_fake_time
async def test_node_reregistration_from_new_ip_requires_its_registration_id() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    first = await replica.grants.register(request())
    with pytest.raises(NodeConflict, match=r"192\.0\.2\.1, and 192\.0\.2\.9 claims"):
        await replica.grants.register(request(ipv4="192.0.2.9"))
    moved = await replica.grants.register(request(ipv4="192.0.2.9", incarnation=first.incarnation))
    assert (moved.incarnation, moved.row.ipv4, moved.row.pod_cidrs) == (
        first.incarnation,
        "192.0.2.9",
        first.row.pod_cidrs,
    )


@in_fake_time
async def test_removed_node_must_register_again_with_new_registration_id() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    first = await replica.grants.register(request())
    replica.catch_up()
    await replica.removal.remove(N1)
    assert check(etcd) == {}
    with pytest.raises(NotRegistered, match="register again"):
        await replica.grants.grant_block(GrowBlocks(N1, first.incarnation, "default"))
    replica.catch_up()
    back = await replica.grants.register(request(incarnation=first.incarnation))
    assert (back.incarnation > first.incarnation, back.row.pod_cidrs) == (True, first.row.pod_cidrs)
    with pytest.raises(NotRegistered, match="register again"):
        await replica.grants.grant_block(GrowBlocks(N1, first.incarnation, "default"))


@in_fake_time
async def test_node_reclaims_free_pod_cidrs_that_its_pods_use() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    first = await replica.grants.register(request())
    (mine,) = first.row.pod_cidrs
    free, other, _ = (cidr for cidr in BLOCKS if cidr != mine)
    etcd.set(KEYS.block("default", other), msgspec.json.encode(Block(other, N2, "default")))
    etcd.set(KEYS.node(N2), msgspec.json.encode(Node(N2, "192.0.2.2", pod_cidrs=(other,))))
    back = await replica.grants.register(request(blocks=(mine, free, other)))  # etcd came back from a backup
    assert back.row.pod_cidrs == (mine, free)
    assert check(etcd) == {mine: N1, free: N1, other: N2}


@in_fake_time
async def test_returning_node_gets_previous_pod_cidrs_if_free() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    first = await replica.grants.register(request())
    replica.catch_up()
    second = (await replica.grants.grant_block(GrowBlocks(N1, first.incarnation, "default"))).cidr
    replica.catch_up()
    await replica.removal.remove(N1)
    replica.catch_up()
    etcd.set(KEYS.block("default", second), msgspec.json.encode(Block(second, N2, "default")))
    back = await replica.grants.register(request())  # the cache hasn't heard of the other's block
    assert back.row.pod_cidrs == first.row.pod_cidrs
    assert back.incarnation != first.incarnation


@in_fake_time
async def test_replica_retries_after_pod_cidr_allocation_conflict() -> None:
    etcd = cluster()
    one, other = Replica(etcd), Replica(etcd)
    await one.grants.register(request("n1"))
    for number in range(2, 5):
        await other.grants.register(request(f"n{number}", f"192.0.2.{number}"))
    assert len(check(etcd)) == 4
    with pytest.raises(PoolExhausted, match=r"all 4 blocks of /26 in 10\.244\.0\.0/24"):
        await other.grants.register(request("n5", "192.0.2.5"))
    assert len(check(etcd)) == 4


@in_fake_time
async def test_returning_node_gets_no_pod_cidr_if_all_were_reassigned() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    for number in range(1, 5):
        await replica.grants.register(request(f"n{number}", f"192.0.2.{number}"))
        replica.catch_up()
    taken = next(iter(check(etcd)))
    returned = await replica.grants.register(msgspec.structs.replace(request("n5", "192.0.2.5"), blocks=(taken,)))
    assert returned.row.pod_cidrs == ()
    assert len(check(etcd)) == 4


@in_fake_time
async def test_concurrent_registrations_of_same_node_store_it_once() -> None:
    etcd = cluster()
    one, other = Replica(etcd), Replica(etcd)
    row = Node(N1, "192.0.2.1", pod_cidrs=())
    etcd.before_txn.append(lambda: etcd.set(KEYS.node(N1), msgspec.json.encode(row)))
    entered = await one.grants.register(request())
    assert entered.incarnation == etcd.records[KEYS.node(N1)].create_revision < entered.revision
    assert (await other.grants.register(request())).row == entered.row
    check(etcd)


@in_fake_time
async def test_node_removed_during_reregistration_gets_new_registration_id() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    first = await replica.grants.register(request())
    replica.catch_up()
    etcd.before_txn.append(lambda: remove_as_another_does(etcd, first.row))
    again = await replica.grants.register(request(labels=("zone=a",)))
    assert (again.incarnation != first.incarnation, again.row.labels) == (True, ("zone=a",))
    check(etcd)


def remove_as_another_does(etcd: FakeEtcd, row: Node) -> None:
    keys = [KEYS.node(row.name), *(KEYS.block("default", cidr) for cidr in row.pod_cidrs)]
    etcd.apply(Txn((), [delete(key) for key in keys]))


@in_fake_time
async def test_adding_and_releasing_pod_cidrs_updates_stored_node() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    entered = await replica.grants.register(request())
    cidrs = list(entered.row.pod_cidrs)
    for _ in range(3):
        replica.catch_up()
        cidrs.append((await replica.grants.grant_block(GrowBlocks(N1, entered.incarnation, "default"))).cidr)
    assert sorted(check(etcd)) == sorted(cidrs)
    with pytest.raises(PoolExhausted):
        await replica.grants.grant_block(GrowBlocks(N1, entered.incarnation, "default"))
    await replica.grants.release_block(N1, cidrs[1])
    found = await replica.grants.find(N1)
    assert found is not None
    assert found.row.pod_cidrs == (cidrs[0], *cidrs[2:])
    with pytest.raises(BlockNotOwned, match="does not own block"):
        await replica.grants.release_block(N1, cidrs[1])
    assert len(check(etcd)) == 3


@in_fake_time
async def test_node_leaving_cluster_deletes_all_its_etcd_keys() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    await replica.grants.register(request())
    for _ in range(2):
        await replica.removal.unregister(N1, Incarnation(0), only_stale=False)
    assert etcd.keys(KEYS.root) == [KEYS.pool("default")]


@in_fake_time
async def test_node_gets_pod_cidr_for_each_requested_ip_family() -> None:
    etcd = cluster(default="10.244.0.0/16/26", six="fd00::/48/64")
    replica = Replica(etcd)
    both = await replica.grants.register(request(pool6="six"))
    assert [":" in cidr for cidr in both.row.pod_cidrs] == [False, True]
    only = await replica.grants.register(request("n2", "192.0.2.2", pool="", pool6="six"))
    assert [":" in cidr for cidr in only.row.pod_cidrs] == [True]
    later = await replica.grants.register(request("n3", "192.0.2.3"))
    replica.catch_up()
    more = await replica.grants.register(request("n3", "192.0.2.3", pool6="six"))
    assert more.row.pod_cidrs[:1] == later.row.pod_cidrs
    assert len(more.row.pod_cidrs) == 2
    check(etcd)


@pytest.mark.parametrize(
    ("fields", "kind", "field"),
    [
        ({"pool": "nope"}, NoSuchPool, "pool"),
        ({"pool6": "nope"}, NoSuchPool, "pool6"),
        ({"pool6": "default"}, WrongFamily, "pool6"),
        ({"pool": "six"}, WrongFamily, "pool"),
    ],
)
def test_invalid_ipam_pool_is_rejected_without_writes(fields: dict[str, str], kind: type[Refused], field: str) -> None:
    @in_fake_time
    async def run() -> None:
        etcd = cluster(default="10.244.0.0/16/26", six="fd00::/48/64")
        before = etcd.revision
        with pytest.raises(kind) as caught:
            await Replica(etcd).grants.register(request(**fields))
        assert caught.value.problem.field == field
        assert etcd.revision == before

    run()


Change = Callable[[Replica, Registration], Coroutine[Any, Any, object]]
"""Change of a registered node's row, by a replica."""
CHANGES: Mapping[str, Change] = {
    "tells": lambda replica, node: replica.grants.store_addresses(N1, node.incarnation, ("198.51.100.1",)),
    "grows": lambda replica, node: replica.grants.grant_block(GrowBlocks(N1, node.incarnation, "default")),
    "shrinks": lambda replica, node: replica.grants.release_block(N1, node.row.pod_cidrs[0]),
    "returns": lambda replica, _: replica.grants.register(request(labels=("zone=b",))),
}


@pytest.mark.parametrize("change", CHANGES)
def test_pod_cidr_allocation_fails_after_max_write_conflicts(change: str) -> None:
    @in_fake_time
    async def run() -> None:
        etcd = cluster()
        replica = Replica(etcd)
        entered = await replica.grants.register(request())
        replica.catch_up()
        row = msgspec.json.encode(entered.row)
        etcd.before_txn = [lambda: etcd.set(KEYS.node(N1), row)] * ATTEMPTS
        with pytest.raises(TooContended, match=f"node n1: {ATTEMPTS} attempts conflicted with other writes"):
            await CHANGES[change](replica, entered)
        assert check(etcd) == {entered.row.pod_cidrs[0]: "n1"}
        await CHANGES[change](replica, entered)

    run()


@pytest.mark.parametrize(("late", "early"), [*permutations(("tells", "grows", "shrinks"), 2)])
def test_concurrent_pod_cidr_changes_on_one_node_both_apply(late: str, early: str) -> None:
    @in_fake_time
    async def run() -> None:
        etcd = cluster()
        replica, other = Replica(etcd), Replica(etcd)
        entered = await replica.grants.register(request())
        replica.catch_up()
        other.catch_up()

        def come_first() -> None:
            with pytest.raises(StopIteration):  # the fake etcd never makes anybody wait
                CHANGES[early](other, entered).send(None)

        etcd.before_txn = [come_first]
        await CHANGES[late](replica, entered)
        found = await replica.grants.find(N1)
        assert found is not None
        both = {late, early}
        assert found.row.addresses == (("198.51.100.1",) if "tells" in both else ())
        assert (entered.row.pod_cidrs[0] in found.row.pod_cidrs) == ("shrinks" not in both)
        assert len(check(etcd)) == 1 + ("grows" in both) - ("shrinks" in both)

    run()


@pytest.mark.parametrize("seed", range(8))
def test_no_pod_cidr_is_granted_twice_under_random_operations(seed: int) -> None:
    @in_fake_time
    async def run() -> None:

        chance = random.Random(seed)
        etcd = cluster(default="10.244.0.0/23/26", six="fd00::/60/64")
        replicas = [Replica(etcd) for _ in range(2)]
        names = [f"n{number}" for number in range(6)]
        incarnations: dict[str, Incarnation] = {}
        for _ in range(150):
            replica, name = chance.choice(replicas), chance.choice(names)
            node = NodeName(name)
            try:
                match chance.randrange(6):
                    case 0 | 1:
                        pool6 = chance.choice(("", "six"))
                        claimed = tuple(f"10.244.0.{chance.randrange(4) * 64}/26" for _ in range(chance.randrange(3)))
                        known = incarnations.get(name, Incarnation(0))
                        mine = request(name, pool6=pool6, incarnation=known, blocks=claimed)
                        incarnations[name] = (await replica.grants.register(mine)).incarnation
                    case 2:
                        known = incarnations.get(name, Incarnation(0))
                        await replica.grants.grant_block(GrowBlocks(node, known, chance.choice(("default", "six"))))
                    case 3:
                        found = await replica.grants.find(node)
                        if found is not None and found.row.pod_cidrs:
                            await replica.grants.release_block(node, chance.choice(found.row.pod_cidrs))
                    case 4:
                        await replica.removal.unregister(node, Incarnation(0), only_stale=chance.random() < 0.3)
                    case 5:
                        await replica.removal.remove(node)
            except (Refused, Unavailable):
                pass
            if chance.random() < 0.4:
                replica.catch_up()
            if chance.random() < 0.1:
                etcd.failures.append(Unavailable("etcd", "gone"))
            check(etcd)

    run()


@in_fake_time
async def test_all_written_ipam_keys_are_republished_after_etcd_restore() -> None:
    replica = Replica(cluster())
    for name, ipv4 in ((N1, "192.0.2.1"), (N2, "192.0.2.2")):
        await replica.grants.register(request(name, ipv4))
    await replica.removal.remove(N1)
    replica.catch_up()
    live_rows = replica.cache.live_rows
    written = [each for each in replica.etcd.records.values() if each.key.startswith(live_rows.prefixes)]
    assert len(written) > 3
    assert plan_writes(live_rows.rows(), written) == []


@in_fake_time
async def test_pod_cidr_request_retried_after_lost_response_returns_same_cidr() -> None:
    replica = Replica(cluster())
    first = await replica.grants.register(request())
    ask = GrowBlocks(N1, first.incarnation, "default", first.row.pod_cidrs)
    lost = await replica.grants.grant_block(ask)
    replica.catch_up()
    assert (await replica.grants.grant_block(ask)).cidr == lost.cidr
    known = msgspec.structs.replace(ask, blocks=(*first.row.pod_cidrs, lost.cidr))
    assert (await replica.grants.grant_block(known)).cidr not in known.blocks  # type: ignore[operator]
    assert len(check(replica.etcd)) == 3


@in_fake_time
async def test_pod_cidr_for_requested_ip_is_granted_unless_another_node_owns_it() -> None:
    replica = Replica(cluster())
    mine, theirs = [
        (await replica.grants.register(request(name, ipv4))).incarnation
        for name, ipv4 in ((N1, "192.0.2.1"), (N2, "192.0.2.2"))
    ]
    replica.catch_up()
    free = next(cidr for cidr in BLOCKS if cidr not in check(replica.etcd))
    wanted = str(ip_network(free)[9])
    assert (await replica.grants.grant_block(GrowBlocks(N1, mine, "", (), wanted))).cidr == free
    replica.catch_up()
    for address, reason in ((wanted, "belongs to node n1"), ("10.9.0.1", "not in any pool")):
        with pytest.raises(AddressNotFree, match=reason):
            await replica.grants.grant_block(GrowBlocks(N2, theirs, "", None, address))


@in_fake_time
async def test_pod_cidr_in_use_by_pod_is_not_released_even_in_race() -> None:
    etcd = cluster()
    replica = Replica(etcd)
    entered = await replica.grants.register(request())
    (cidr,) = entered.row.pod_cidrs
    pod = Endpoint(N1, EndpointId(1), Identity(300), str(ip_network(cidr)[5]), "", "shop", "web")
    etcd.before_txn = [lambda: etcd.set(KEYS.endpoint(N1, pod.id), msgspec.json.encode(pod))]
    with pytest.raises(BlockInUse, match="shop/web"):
        await replica.grants.release_block(N1, cidr)
    assert check(etcd) == {cidr: N1}


@in_fake_time
async def test_pod_cidrs_per_node_are_capped() -> None:
    etcd = cluster(default="10.244.0.0/16/24")
    replica = Replica(etcd)
    entered = await replica.grants.register(request(blocks=tuple(f"10.244.{at}.0/24" for at in range(256))))
    assert len(entered.row.pod_cidrs) == 16
    replica.catch_up()
    with pytest.raises(BlockQuotaExceeded, match="'n1' has 16 blocks of pool 'default'"):
        await replica.grants.grant_block(GrowBlocks(N1, entered.incarnation))
    with pytest.raises(BlockQuotaExceeded):
        await replica.grants.grant_block(GrowBlocks(N1, entered.incarnation, address="10.244.200.1"))
    assert (await replica.grants.register(request(N2, "192.0.2.2"))).row.pod_cidrs


@in_fake_time
async def test_node_address_inside_pod_pool_is_rejected() -> None:
    etcd = cluster()
    grants = Replica(etcd).grants
    entered = await grants.register(request())
    await grants.store_addresses(N1, entered.incarnation, ("192.0.2.1", "10.244.0.200", "198.51.100.1"))
    found = await grants.find(N1)
    assert found is not None
    assert found.row.addresses == ("192.0.2.1", "198.51.100.1")
    with pytest.raises(BadField, match="inside a pod address pool"):
        await grants.register(request(ipv4="10.244.0.200", incarnation=entered.incarnation))


@in_fake_time
async def test_node_stays_drained_until_undrained() -> None:
    replica = Replica(cluster())
    await replica.grants.register(request())
    revision = await replica.grants.drain(N1, draining=True)
    assert await replica.grants.drain(N1, draining=True) == revision
    assert (await replica.grants.register(request())).row.draining
    await replica.grants.drain(N1, draining=False)
    assert not (await replica.grants.register(request())).row.draining
    with pytest.raises(NoSuchNode, match="n2"):
        await replica.grants.drain(N2, draining=True)

"""Configured pools in etcd: defaults, growth and conflicts."""

import asyncio
from itertools import count

import msgspec
import pytest

from cilia.contracts.keys import Keys
from cilia.contracts.tables import Pool
from cilia.runtime.errors import BadConfig, Unavailable
from services.ipam.pool_store import ATTEMPTS, POLL_SECONDS, restore_pools, store_pools
from services.ipam.pools import AddressPool, parse_pools
from tests.fakes.clock import end, in_fake_time
from tests.fakes.etcd import FakeEtcd
from tests.unit.ipam.test_grants import Replica, cluster, request
from tests.unit.mesh.home import encode, remote

KEYS = Keys("test")


def stored(etcd: FakeEtcd) -> dict[str, Pool]:
    return {
        key.removeprefix(KEYS.pools): msgspec.json.decode(etcd.value(key) or b"", type=Pool)
        for key in etcd.keys(KEYS.pools)
    }


def pool(text: str) -> AddressPool:
    [only] = parse_pools([f"default={text}"]).values()
    return only


@in_fake_time
async def test_storing_configured_ipam_pools_keeps_other_pools_in_etcd() -> None:
    etcd = FakeEtcd()
    await store_pools(etcd, KEYS, parse_pools(["default=10.0.0.0/16/26", "six=fd00::/48/64"]))
    at = etcd.revision
    await store_pools(etcd, KEYS, parse_pools(["default=10.0.0.0/16/26"]))
    assert etcd.revision == at
    assert stored(etcd) == {"default": Pool("10.0.0.0/16", 26), "six": Pool("fd00::/48", 64)}


@in_fake_time
async def test_ipam_pool_cidr_can_be_enlarged() -> None:
    etcd = FakeEtcd()
    for text in ("10.0.0.0/16/26", "10.0.0.0/8/26", "10.0.0.0/8+172.16.0.0/12/26"):
        await store_pools(etcd, KEYS, parse_pools([f"default={text}"]))
    assert stored(etcd) == {"default": Pool("10.0.0.0/8", 26, further=("172.16.0.0/12",))}


@in_fake_time
async def test_ipam_pool_cannot_grow_into_remote_cluster_cidr_even_in_race() -> None:
    etcd = FakeEtcd()
    await store_pools(etcd, KEYS, parse_pools(["default=10.0.0.0/16/26"]))
    etcd.before_txn.append(lambda: etcd.set(KEYS.remotes + "b", encode(remote("b", 2))))
    for text, network in (("10.0.0.0/8", "10.2.0.0/16"), ("10.0.0.0/16+192.0.7.0/24", "192.0.0.0/16")):
        with pytest.raises(BadConfig, match=f"overlaps {network} of the remote cluster b"):
            await store_pools(etcd, KEYS, parse_pools([f"default={text}/26"]))
    await store_pools(etcd, KEYS, parse_pools(["default=10.0.0.0/15/26"]))
    assert stored(etcd) == {"default": Pool("10.0.0.0/15", 26)}


@pytest.mark.parametrize(
    "text", ["10.1.0.0/16/26", "10.0.0.0/17/26", "10.0.0.0/16/27", "10.0.0.0/16/25", "fd00::/48/64"]
)
def test_ipam_pool_move_shrink_or_mask_size_change_does_not_count_as_growth(text: str) -> None:
    assert not pool(text).covers(pool("10.0.0.0/16/26"))


@in_fake_time
async def test_ipam_pool_overlapping_stored_pool_is_rejected_without_writes() -> None:
    etcd = FakeEtcd()
    await store_pools(etcd, KEYS, parse_pools(["default=10.0.0.0/16/26"]))
    at = etcd.revision
    with pytest.raises(BadConfig, match="overlap"):
        await store_pools(etcd, KEYS, parse_pools(["other=10.0.7.0/24/26", "six=fd00::/48/64"]))
    assert etcd.revision == at


@in_fake_time
async def test_ipam_pools_are_revalidated_after_concurrent_write() -> None:
    etcd = FakeEtcd()
    etcd.before_txn.append(lambda: etcd.set(KEYS.pool("default"), msgspec.json.encode(Pool("10.0.0.0/16", 26))))
    await store_pools(etcd, KEYS, parse_pools(["default=10.0.0.0/8/26"]))
    assert stored(etcd) == {"default": Pool("10.0.0.0/8", 26)}
    etcd.before_txn.append(lambda: etcd.set(KEYS.pool("other"), msgspec.json.encode(Pool("11.0.0.0/16", 26))))
    with pytest.raises(BadConfig, match="overlap"):
        await store_pools(etcd, KEYS, parse_pools(["more=11.0.0.0/8/26"]))


@in_fake_time
async def test_repeated_ipam_pool_write_conflicts_raise_unavailable() -> None:
    etcd = FakeEtcd()
    numbers = count()

    def add_another() -> None:
        number = next(numbers)
        etcd.set(KEYS.pool(f"p{number}"), msgspec.json.encode(Pool(f"10.{number}.0.0/16", 26)))

    etcd.before_txn = [add_another] * ATTEMPTS
    with pytest.raises(Unavailable, match="repeated write conflicts"):
        await store_pools(etcd, KEYS, parse_pools(["default=11.0.0.0/8/26"]))


@in_fake_time
async def test_ipam_pool_key_deleted_from_etcd_is_rewritten() -> None:
    replica = Replica(cluster(default="10.1.0.0/24/26"))
    etcd, key = replica.etcd, KEYS.pool("default")
    (block,) = (await replica.grants.register(request())).row.pod_cidrs
    before = etcd.value(key)
    etcd.remove(key)
    with pytest.raises(BadConfig, match=rf"other=10\.1\.0\.0/16/28.*overlaps block {block} of pool 'default'"):
        await store_pools(etcd, KEYS, parse_pools(["other=10.1.0.0/16/28"]))
    await store_pools(etcd, KEYS, parse_pools(["other=10.2.0.0/16/28"]))
    replica.catch_up()
    keeping = asyncio.create_task(restore_pools(etcd, KEYS, replica.cache))
    await asyncio.sleep(2 * POLL_SECONDS)
    assert etcd.value(key) == before
    await end(keeping)


@pytest.mark.parametrize(
    "value",
    [b'["10.0.0.0/8",24]', b'["10.0.0.0/8",24,[],[],[]]'],
)
@in_fake_time
async def test_ipam_pool_stored_by_older_release_works_without_configuration(value: bytes) -> None:
    etcd = FakeEtcd()
    etcd.set(KEYS.pool("default"), value)
    await store_pools(etcd, KEYS, {})
    assert etcd.value(KEYS.pool("default")) == value
    assert (await Replica(etcd).grants.register(request())).row.pod_cidrs
    await store_pools(etcd, KEYS, {}, excluded=["10.0.0.11"])
    assert stored(etcd) == {"default": Pool("10.0.0.0/8", 24, excluded=("10.0.0.11/32",))}


@pytest.mark.parametrize("text", ["10.0.0.0/8/24", "10.244.0.0/16/24"])
@in_fake_time
async def test_default_ipam_pool_lost_from_etcd_is_inferred_from_allocated_pod_cidrs(text: str) -> None:
    etcd = cluster(default=text)
    await Replica(etcd).grants.register(request())
    etcd.remove(KEYS.pool("default"))
    await store_pools(etcd, KEYS, {})
    assert stored(etcd) == {"default": pool(text).row}


@in_fake_time
async def test_non_default_ipam_pool_lost_from_etcd_requires_explicit_configuration() -> None:
    etcd = cluster(default="172.16.0.0/16/26")
    await Replica(etcd).grants.register(request())
    etcd.remove(KEYS.pool("default"))
    with pytest.raises(BadConfig, match=r"blocks from it, such as 172\.16\."):
        await store_pools(etcd, KEYS, {})

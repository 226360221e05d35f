"""ipam follows the CiliumPodIPPools, and never removes a pool of which a node has a block."""

import json

import msgspec

from cilia.contracts.ipam import GrowBlocks
from cilia.contracts.tables import Pool, PoolBinding
from cilia.model.balancing.parse import parse_objects
from cilia.store.kvstore import Txn, delete
from laboratory.balancing.manifests import Manifest
from services.ipam.pool_objects import RETRY_SECONDS, PoolObjectSync
from services.ipam.pool_store import store_pools
from services.ipam.pools import parse_pools
from tests.fakes.clock import in_fake_time
from tests.unit.ipam.test_grants import KEYS, N1, Replica, cluster, request
from tests.unit.model.balancing.objects import POD_POOL, family, pod_pool

OBJECTS = f"{KEYS.services}{POD_POOL}//"


class Leader(Replica):
    async def settle(self) -> dict[str, Pool]:
        self.catch_up()
        while await PoolObjectSync(self.etcd, KEYS, self.cache).step() == RETRY_SECONDS:
            self.catch_up()
        return {name: pool.row for name, pool in self.cache.pools.items()}

    async def apply(self, manifest: Manifest) -> dict[str, Pool]:
        (found,) = parse_objects(json.dumps(manifest))
        self.etcd.set(OBJECTS + found.spec.name, msgspec.json.encode(found))
        return await self.settle()

    async def delete(self, name: str) -> None:
        await self.etcd.txn(Txn((), [delete(OBJECTS + name)]))
        self.catch_up()

    async def grant(self) -> str:
        entered = await self.grants.register(request())
        return (await self.grants.grant_block(GrowBlocks(N1, entered.incarnation, "blue"))).cidr


@in_fake_time
async def test_deleted_ipam_pool_stays_until_last_cidr_is_released_despite_stale_cache() -> None:
    leader = Leader(cluster())
    assert set(await leader.apply(pod_pool())) == {"default", "blue", "blue_v6"}
    await leader.delete("blue")
    block = await leader.grant()
    await PoolObjectSync(leader.etcd, KEYS, leader.cache).step()
    bindings = {name: row.binding for name, row in (await leader.settle()).items()}
    assert bindings == {"default": None, "blue": PoolBinding("blue", is_retired=True)}
    await leader.grants.release_block(N1, block)
    assert set(await leader.settle()) == {"default"}
    assert not leader.cache.lost_pools


@in_fake_time
async def test_ipam_pool_range_changes_only_after_its_pod_cidrs_are_released() -> None:
    leader = Leader(cluster())
    before, block = await leader.apply(pod_pool()), await leader.grant()
    assert await leader.apply(pod_pool(ipv4=family("10.51.0.0/24"))) == before
    await leader.grants.release_block(N1, block)
    assert (await leader.settle())["blue"].cidr == "10.51.0.0/24"


@in_fake_time
async def test_unreadable_cilium_pod_ip_pool_resource_keeps_its_ipam_pools() -> None:
    leader = Leader(cluster())
    before = await leader.apply(pod_pool())
    leader.etcd.set(OBJECTS + "blue", b"{")
    assert await leader.settle() == before


@in_fake_time
async def test_configured_ipam_pool_survives_deletion_of_identical_pod_ip_pool_resource() -> None:
    leader = Leader(cluster(default="10.50.0.0/24/26", default6="fd00:50::/112/120"))
    before, bound = await leader.settle(), await leader.apply(pod_pool("default"))
    assert [row.binding for row in bound.values()] == [PoolBinding("default", is_configured=True)] * 2
    revision = leader.etcd.revision
    for configured in (parse_pools(["default=10.50.0.0/24/26"]), parse_pools(["default6=fd00:50::/112/120"])):
        await store_pools(leader.etcd, KEYS, configured)
    assert leader.etcd.revision == revision
    await leader.delete("default")
    assert await leader.settle() == before


@in_fake_time
async def test_ipam_restart_without_configured_pools_keeps_crd_defined_pool_unchanged() -> None:
    leader = Leader(cluster(main="10.1.0.0/24/26"))
    before = await leader.apply(pod_pool())
    await store_pools(leader.etcd, KEYS, {})
    assert await leader.settle() == before

"""Brings the configured pools into etcd, where every replica and every node finds them."""

import asyncio
import logging
from collections.abc import Collection, Mapping
from functools import partial
from itertools import product
from typing import Final

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Remote
from cilia.contracts.tables import Pool
from cilia.errors import BadConfig, Unavailable
from cilia.kvstore import Etcd, Txn, absent, put, unchanged_prefix
from cilia.owner.unreadable import Unreadable
from services.ipam.cache import IpamCache
from services.ipam.pools import AddressPool, refuse_overlaps
from services.ipam.ranges import lies_in

log = logging.getLogger(__name__)

LOOK_SECONDS: Final = 1.0
ATTEMPTS: Final = 10
"""Each is lost only to another replica that settles at the same time."""


async def store_pools(etcd: Etcd, keys: Keys, configured: Mapping[str, AddressPool]) -> None:
    """Write the configured pools; one that is there already may only have become larger.

    Pools in etcd that are not configured stay: nodes may hold blocks of them.

    Raises:
        BadConfig: A pool would move, shrink, be cut differently, or overlap another or a remote
            cluster; names both.
    """
    unreadable = Unreadable()
    for _ in range(ATTEMPTS):
        records, revision = await etcd.range(keys.pools)
        found = (unreadable.guard(each.key, partial(_read, keys, each.key, each.value), None) for each in records)
        stored = {pool.name: pool for pool in found if pool is not None}
        changed = [pool for pool in configured.values() if stored.get(pool.name) != pool]
        for pool in changed:
            if pool.name in stored:
                check_growth(stored[pool.name], pool)
        pools = stored | dict(configured)
        refuse_overlaps(pools.values())
        if changed:
            await _refuse_blocks_of_others(etcd, keys, pools)
            await _refuse_networks_of_remotes(etcd, keys, changed, unreadable)
        rows = tuple(put(keys.pool(pool.name), msgspec.json.encode(pool.row)) for pool in changed)
        conditions = [unchanged_prefix(prefix, revision) for prefix in (keys.pools, keys.remotes)]
        if not rows or (await etcd.txn(Txn(conditions, rows))).succeeded:
            return
    raise Unavailable("etcd", "failed to store the pools because of repeated write conflicts")


async def keep_pools(etcd: Etcd, keys: Keys, cache: IpamCache) -> None:
    """Write pools again whose keys somebody removed, until cancelled: nodes hold blocks of them.

    Raises:
        Unavailable: Begin again.
    """
    while True:
        await asyncio.sleep(LOOK_SECONDS)
        for name, pool in cache.lost_pools.items():
            key = keys.pool(name)
            if (await etcd.txn(Txn((absent(key),), (put(key, msgspec.json.encode(pool.row)),)))).succeeded:
                log.warning("restored the missing etcd key of pool %s", pool)


async def _refuse_blocks_of_others(etcd: Etcd, keys: Keys, pools: Mapping[str, AddressPool]) -> None:
    """Make sure that no pool lies where nodes hold blocks of one whose key somebody removed.

    Raises:
        BadConfig: Names the pool and the block.
    """
    records, _ = await etcd.range(keys.blocks, keys_only=True)
    for record in records:
        name, _, block = record.key.removeprefix(keys.blocks).partition("/")
        cidr = block.replace("-", "/")
        other = next((pool for pool in pools.values() if name not in pools and pool.overlaps(cidr)), None)
        if other is not None:
            reason = f"it overlaps block {cidr} of pool {name!r}; keep that pool name, or wait until no node uses it"
            raise BadConfig("pools", str(other), source="configuration", reason=reason)


async def _refuse_networks_of_remotes(
    etcd: Etcd, keys: Keys, pools: Collection[AddressPool], unreadable: Unreadable
) -> None:
    """Make sure that no pool lies where a remote cluster has its pods or nodes.

    Raises:
        BadConfig: Names the pool, the cluster and its network.
    """
    for record in (await etcd.range(keys.remotes))[0]:
        if remote := unreadable.guard(record.key, partial(msgspec.json.decode, record.value, type=Remote), None):
            claims = remote.membership
            for pool, network in product(pools, (*claims.pod_networks, *claims.node_networks)):
                if pool.overlaps(network):
                    reason = f"it overlaps {network} of the remote cluster {claims.name}; choose another network"
                    raise BadConfig("pools", str(pool), source="configuration", reason=reason)


def _read(keys: Keys, key: str, value: bytes) -> AddressPool:
    return AddressPool.from_row(key.removeprefix(keys.pools), msgspec.json.decode(value, type=Pool))


def check_growth(before: AddressPool, after: AddressPool) -> None:
    """Make sure that all blocks of a pool remain its blocks.

    Raises:
        BadConfig: Names what is there and what is wanted.
    """
    is_cut_alike = before.block_prefix == after.block_prefix
    if is_cut_alike and all(any(lies_in(each, larger) for larger in after.networks) for each in before.networks):
        return
    reason = f"the cluster's pool is {before}; a pool can only grow, and its block size cannot change"
    raise BadConfig("pools", str(after), source="configuration", reason=reason)

"""Stores the configured pod address pools in etcd, so that all replicas and nodes agree."""

import asyncio
import logging
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import product
from typing import Final, NamedTuple, TypeVar

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Remote
from cilia.contracts.tables import Endpoint, Node, Pool
from cilia.runtime.concurrency.lease_timing import wait_for_tick
from cilia.runtime.errors import BadConfig, Unavailable
from cilia.store.kvstore import (
    Compare,
    Etcd,
    Op,
    Record,
    Txn,
    absent,
    delete,
    delete_prefix,
    put,
    unchanged,
    unchanged_prefix,
)
from cilia.store.replica.unreadable import Unreadable
from services.ipam.cache import IpamCache
from services.ipam.pools import AddressPool, parse_pools, refuse_overlaps, with_reservations

log = logging.getLogger(__name__)

DEFAULT_NAME: Final = "default"
DEFAULT_POOL: Final = "default=10.244.0.0/16/24"
OLD_DEFAULT_POOL: Final = "default=10.0.0.0/8/24"
"""The default of releases 0.1 and 0.2, whose blocks etcd may still store."""
POLL_SECONDS: Final = 1.0
ATTEMPTS: Final = 10
"""Maximum number of attempts. An attempt only fails if another replica writes at the same time."""
T = TypeVar("T")

MAX_ATOMIC_NODES: Final = 50
"""Nodes that fit into one transaction, with two conditions each, at etcd's default limit of 128."""


async def store_pools(
    etcd: Etcd,
    keys: Keys,
    configured: Mapping[str, AddressPool],
    *,
    reserved: Sequence[str] = (),
    excluded: Sequence[str] = (),
) -> None:
    """Write the configured pools. A stored pool may grow, or be replaced if no pod uses it.

    Pools in etcd that are not configured stay, because nodes may hold blocks of them.

    Args:
        configured: If empty, the cluster keeps its pools, and a new cluster gets the default.

    Raises:
        BadConfig: A pool in use would lose blocks, or a pool would overlap another pool or a remote
            cluster.
    """
    unreadable, advice = Unreadable(), ""
    for _ in range(ATTEMPTS):
        records, revision = await etcd.range(keys.pools)
        found = (unreadable.guard(each.key, partial(_read, keys, each.key, each.value), None) for each in records)
        stored = {pool.name: pool for pool in found if pool is not None}
        wanted = configured or await _implicit_pools(etcd, keys, stored)
        wanted = {
            name: _keep_binding(pool, stored.get(name)) for name, pool in wanted.items() if pool.row.is_configured
        }
        wanted = with_reservations(wanted, reserved=reserved, excluded=excluded)
        changed = [pool for pool in wanted.values() if stored.get(pool.name) != pool]
        pools = stored | dict(wanted)
        refuse_overlaps(pools.values())
        if not changed:
            return
        await _check_block_overlap(etcd, keys, pools)
        await _check_remote_overlap(etcd, keys, changed, unreadable)
        replaced = [Replacement(old, new) for new in changed if (old := stored.get(new.name)) and not new.covers(old)]
        advice = "; stop the other ipam replicas while a pool is replaced" if replaced else ""
        if (release := await release_blocks(etcd, keys, replaced)) is None:
            continue
        rows = [put(keys.pool(pool.name), msgspec.json.encode(pool.row)) for pool in changed]
        conditions = [unchanged_prefix(prefix, revision) for prefix in (keys.pools, keys.remotes)]
        if (await etcd.txn(Txn([*conditions, *release.compares], [*rows, *release.success]))).succeeded:
            for old, new in replaced:
                log.warning("replaced the unused pool %s with %s", old, new)
            return
    raise Unavailable("etcd", f"failed to store the pools because of repeated write conflicts{advice}")


def _keep_binding(pool: AddressPool, stored: AddressPool | None) -> AddressPool:
    """Return a configured pool that still belongs to the stored pool's CiliumPodIPPool."""
    if stored is None or stored.binding is None or stored.binding.is_retired:
        return pool
    return replace(pool, binding=msgspec.structs.replace(stored.binding, is_configured=True))


async def _implicit_pools(etcd: Etcd, keys: Keys, stored: Mapping[str, AddressPool]) -> Mapping[str, AddressPool]:
    """Return the pools of a cluster that configures none.

    If the pool's key is lost, the granted blocks show which default the cluster was created with.

    Raises:
        BadConfig: The key is lost, and the blocks fit no default.
    """
    if DEFAULT_NAME in stored:
        return {DEFAULT_NAME: stored[DEFAULT_NAME]}
    prefix = keys.block(DEFAULT_NAME, "")
    blocks = [each.key.removeprefix(prefix).replace("-", "/") for each in (await etcd.range(prefix, keys_only=True))[0]]
    if stored and not blocks:
        return stored
    for pools in (parse_pools([DEFAULT_POOL]), parse_pools([OLD_DEFAULT_POOL])):
        if all(map(pools[DEFAULT_NAME].contains, blocks)):
            return pools
    reason = (
        f"etcd has lost pool {DEFAULT_NAME!r}, but nodes still have address blocks from it, "
        f"such as {blocks[0]}; add that pool to this setting"
    )
    raise BadConfig("pools", "", reason=reason)


async def restore_pools(etcd: Etcd, keys: Keys, cache: IpamCache) -> None:
    """Restore pools whose etcd keys were deleted, because nodes still own blocks in them.

    It runs until cancelled.

    Raises:
        Unavailable: etcd does not respond. The caller should restart this loop.
    """
    while True:
        await wait_for_tick(POLL_SECONDS)
        for name, pool in cache.lost_pools.items():
            key = keys.pool(name)
            if (await etcd.txn(Txn((absent(key),), (put(key, msgspec.json.encode(pool.row)),)))).succeeded:
                log.warning("restored the missing etcd key of pool %s", pool)


async def _check_block_overlap(etcd: Etcd, keys: Keys, pools: Mapping[str, AddressPool]) -> None:
    """Check that no pool overlaps the granted blocks of a pool whose etcd key was deleted.

    Raises:
        BadConfig: A pool does. The error names the pool and the block.
    """
    records, _ = await etcd.range(keys.blocks, keys_only=True)
    for record in records:
        name, _, block = record.key.removeprefix(keys.blocks).partition("/")
        cidr = block.replace("-", "/")
        other = next((pool for pool in pools.values() if name not in pools and pool.overlaps(cidr)), None)
        if other is not None:
            reason = (
                f"this pool overlaps block {cidr} of pool {name!r}; "
                "keep the old pool's name, or wait until no node uses the old pool"
            )
            raise BadConfig("pools", str(other), reason=reason)


async def _check_remote_overlap(etcd: Etcd, keys: Keys, pools: Collection[AddressPool], unreadable: Unreadable) -> None:
    """Check that no pool overlaps the pod or node networks of a remote cluster.

    Raises:
        BadConfig: A pool does. The error names the pool, the cluster and its network.
    """
    for record in (await etcd.range(keys.remotes))[0]:
        if remote := unreadable.guard(record.key, partial(msgspec.json.decode, record.value, type=Remote), None):
            claims = remote.membership
            for pool, network in product(pools, (*claims.pod_networks, *claims.node_networks)):
                if pool.overlaps(network):
                    reason = f"this pool overlaps {network} of the remote cluster {claims.name}; choose another network"
                    raise BadConfig("pools", str(pool), reason=reason)


def _read(keys: Keys, key: str, value: bytes) -> AddressPool:
    return AddressPool.from_row(key.removeprefix(keys.pools), msgspec.json.decode(value, type=Pool))


# Frees the nodes' address blocks when a pod address pool is reconfigured with other ranges.
#
# This is allowed only if no pod uses the old pool. An agent that sees its node lose a block
# registers again, and gets a block of the new pool.


class Replacement(NamedTuple):
    """A stored pool, and the configured pool of the same name that lacks some of its blocks."""

    old: AddressPool
    new: AddressPool


class _BlockRelease(NamedTuple):
    """The writes that take one node's blocks, and the conditions under which they are safe."""

    conditions: tuple[Compare, ...]
    row: Op
    blocks: tuple[Op, ...]


async def release_blocks(etcd: Etcd, keys: Keys, replacements: Sequence[Replacement]) -> Txn | None:
    """Return the transaction that frees the old pools' blocks; commit it with the new pools.

    Nodes that do not fit into that transaction lose their blocks here. That is safe if the
    replacement then fails, because they have no pod in the pool and get their blocks again.

    Returns:
        None if a node or its endpoints changed in the meantime; call it again.

    Raises:
        BadConfig: A pod uses an old pool, or a new pool contains the address of a node.
    """
    if not replacements:
        return Txn((), ())
    records, revision = await etcd.range(keys.nodes)
    nodes = _decode(records, Node)
    endpoints = _decode((await etcd.range(keys.endpoints))[0], Endpoint)
    for each in replacements:
        _check_no_pods(each, (endpoint for _, endpoint in endpoints), (node for _, node in nodes))
        _refuse_node_addresses(each.new, (node for _, node in nodes))
    releases = []
    for record, node in nodes:
        if lost := {cidr: old.name for old, _ in replacements for cidr in node.pod_cidrs if old.contains(cidr)}:
            row = msgspec.structs.replace(node, pod_cidrs=tuple(cidr for cidr in node.pod_cidrs if cidr not in lost))
            no_new_pod = unchanged_prefix(keys.endpoints_of(node.name), revision)
            conditions = (unchanged(record.key, record.mod_revision), no_new_pod)
            blocks = tuple(delete(keys.block(pool, cidr)) for cidr, pool in lost.items())
            releases.append(_BlockRelease(conditions, put(record.key, msgspec.json.encode(row)), blocks))
    atomic, early = releases[:MAX_ATOMIC_NODES], releases[MAX_ATOMIC_NODES:]
    for first in range(0, len(early), MAX_ATOMIC_NODES):
        batch = (Txn(each.conditions, (each.row, *each.blocks)) for each in early[first : first + MAX_ATOMIC_NODES])
        if not all(outcome.succeeded for outcome in await asyncio.gather(*map(etcd.txn, batch))):
            return None
    prefixes = [keys.block(old.name, "") for old, _ in replacements]
    no_new_block = [unchanged_prefix(prefix, revision) for prefix in prefixes]
    return Txn(
        [*no_new_block, *(condition for each in atomic for condition in each.conditions)],
        [*map(delete_prefix, prefixes), *(each.row for each in atomic)],
    )


def _decode(records: Iterable[Record], kind: type[T]) -> list[tuple[Record, T]]:
    """Decode rows. An unreadable row is an error, because it may be that of a pod in the pool."""
    rows, unreadable = [], Unreadable()
    for record in records:
        row = unreadable.guard(record.key, partial(msgspec.json.decode, record.value, type=kind), None)
        if row is None:
            reason = "no pool can be replaced while this etcd key is unreadable; repair or delete the key"
            raise BadConfig("pools", record.key, source="etcd", reason=reason)
        rows.append((record, row))
    return rows


def _check_no_pods(replacement: Replacement, endpoints: Iterable[Endpoint], nodes: Iterable[Node]) -> None:
    """Refuse the replacement if a pod has its address or its gateway in the old pool."""
    old, new = replacement
    with_gateway = {node.name for node in nodes if any(map(old.block_of, node.gateways))}
    addressed = ((each, each.ipv4 if old.version == 4 else each.ipv6) for each in endpoints)
    users = [each for each, address in addressed if address and (each.node in with_gateway or old.block_of(address))]
    if users:
        more = f" and {len(users) - 1} more" if users[1:] else ""
        reason = (
            f"the cluster's pool {old} is in use by pod {users[0].namespace}/{users[0].name}{more}; "
            "a pool in use can only grow, with the same block size; delete its pods to replace it"
        )
        raise BadConfig("pools", str(new), reason=reason)


def _refuse_node_addresses(pool: AddressPool, nodes: Iterable[Node]) -> None:
    for node in nodes:
        for address in filter(None, (node.ipv4, node.ipv6)):
            if pool.block_of(address) and not pool.excludes(address):
                reason = f"this pool contains the address {address} of node {node.name}; choose another network"
                raise BadConfig("pools", str(pool), reason=reason)

"""Frees the nodes' address blocks when a pod address pool is reconfigured with other ranges.

This is allowed only if no pod uses the old pool. An agent that sees its node lose a block registers
again, and gets a block of the new pool.
"""

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeVar

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.errors import BadConfig
from cilia.store.kvstore import Compare, Etcd, Op, Record, Txn, delete, delete_prefix, put, unchanged, unchanged_prefix
from cilia.store.replica.unreadable import Unreadable
from services.ipam.pools import AddressPool

T = TypeVar("T")

MAX_ATOMIC_NODES: Final = 50
"""Nodes that fit into one transaction, with two conditions each, at etcd's default limit of 128."""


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

"""Removes a node with its labels, pod address blocks and endpoints, in one etcd transaction.

A block is therefore never granted again while endpoints of its previous owner remain.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from random import Random
from typing import Final

import msgspec

from cilia.contracts.ids import Incarnation, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Node
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import TooContended
from cilia.store.kvstore import (
    Compare,
    Etcd,
    OutOfSpace,
    Record,
    Txn,
    absent,
    delete,
    delete_prefix,
    get,
    put,
    unchanged,
    value_is,
)
from services.ipam.cache import IpamCache
from services.ipam.errors import NodeStillAlive

ATTEMPTS: Final = 20
FIRST_BACKOFF_SECONDS: Final = 0.002
MAX_BACKOFF_SECONDS: Final = 0.1
BLOCKS_PER_TXN: Final = 64
"""Maximum number of blocks that one transaction frees. A node with more needs several."""

ANY_INCARNATION: Final = Incarnation(0)

_NODE_DECODER: Final = msgspec.json.Decoder(Node)
KEEP_SECONDS: Final = 7 * 86_400


@dataclass(frozen=True, slots=True)
class NodeRemover:
    """Carries out removals."""

    etcd: Etcd
    keys: Keys
    cache: IpamCache
    random: Random

    async def unregister(self, node: NodeName, incarnation: Incarnation, *, only_stale: bool) -> Revision:
        """Remove a node and its last-grant record. A missing or re-registered node is no error.

        Args:
            incarnation: The registration to remove; 0 matches any.

        Raises:
            NodeStillAlive: ``only_stale`` is set, and the node is not stale.
            TooContended, Unavailable: The caller should retry.
        """
        conditions: tuple[Compare, ...] = ()
        if only_stale:
            mark = await self.etcd.get(self.keys.stale_node(node))
            if mark is None and await self.etcd.get(self.keys.node(node)) is not None:
                raise NodeStillAlive(node)
            conditions = (unchanged(self.keys.stale_node(node), mark.mod_revision),) if mark is not None else ()
        found = await self.etcd.get(self.keys.node(node)) if self.etcd.history else None
        if found and incarnation in (ANY_INCARNATION, found.create_revision):
            await record_deleted(self.etcd, self.keys, _NODE_DECODER.decode(found.value))
        removed = await self.remove(node, incarnation, conditions=conditions)
        if removed is None:
            raise NodeStillAlive(node)
        return Revision(await self.etcd.delete(self.keys.former_grant(node)))

    async def remove(
        self, node: NodeName, incarnation: Incarnation = ANY_INCARNATION, *, conditions: Sequence[Compare] = ()
    ) -> Revision | None:
        """Remove a node, or the orphaned data of a missing node (:mod:`services.ipam.orphans`).

        If the node returns, it gets its previous blocks again if they are still free.

        Args:
            conditions: Additional etcd conditions. The result is None if one of them fails.

        Raises:
            TooContended, Unavailable: The caller should retry.
        """
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS, self.random.uniform)
        for _ in range(ATTEMPTS):
            found = await self.etcd.get(self.keys.node(node))
            if found is None:
                return await self._remove_orphans(node, conditions)
            if incarnation not in (ANY_INCARNATION, found.create_revision):
                return Revision(found.create_revision)
            outcome = await self.etcd.txn(self._transaction(node, found, conditions))
            if not outcome.succeeded and outcome.value(self.keys.node(node)) == found.value:
                return None
            if outcome.succeeded and len(_NODE_DECODER.decode(found.value).pod_cidrs) <= BLOCKS_PER_TXN:
                return Revision(outcome.revision)
            if not outcome.succeeded:
                await backoff.sleep()
        raise TooContended(f"remove node {node}", ATTEMPTS)

    def _transaction(self, node: NodeName, found: Record, conditions: Sequence[Compare]) -> Txn:
        key, row = self.keys.node(node), _NODE_DECODER.decode(found.value)
        kept, freed = row.pod_cidrs[:-BLOCKS_PER_TXN], row.pod_cidrs[-BLOCKS_PER_TXN:]
        rest = msgspec.structs.replace(row, pod_cidrs=kept)
        own_keys = (key, self.keys.stale_node(node), self.keys.node_labels + node)
        ops = [
            delete_prefix(self.keys.endpoints_of(node)),
            *(delete(self.cache.block_key(cidr)) for cidr in freed),
            *([put(key, msgspec.json.encode(rest))] if kept else map(delete, own_keys)),
        ]
        return Txn((unchanged(key, found.mod_revision), *conditions), ops, (get(key),))

    async def _remove_orphans(self, node: NodeName, conditions: Sequence[Compare]) -> Revision | None:
        """Delete a node's endpoints and then its blocks, provided that it is not registered."""
        is_no_node, mark = absent(self.keys.node(node)), self.keys.stale_node(node)
        endpoints = delete_prefix(self.keys.endpoints_of(node))
        labels = delete(self.keys.node_labels + node)
        outcome = await self.etcd.txn(Txn((is_no_node, *conditions), (endpoints, labels, delete(mark))))
        if not outcome.succeeded:
            return None
        for block in [block for block in self.cache.blocks if block.node == node]:
            key = self.keys.block(block.pool, block.cidr)
            is_its_own = value_is(key, msgspec.json.encode(block))
            await self.etcd.txn(Txn((is_no_node, is_its_own), (delete(key),)))
        return Revision(outcome.revision)


# Remembers the addresses of the encrypting nodes that were deleted since etcd last lost data.
#
# An agent cannot tell from its next snapshot whether a missing node was deleted or lost. It blocks
# clear text to the node's addresses until it finds them in this list.


async def record_deleted(etcd: Etcd, keys: Keys, node: Node) -> None:
    """Record the addresses of a node that a user or Kubernetes deletes."""
    if node.wireguard:
        names = (keys.deleted_addresses + str(ip_address(each)) for each in (node.ipv4, node.ipv6) if each)
        with suppress(OutOfSpace):  # a full etcd must still permit the deletion
            await etcd.put_many([(each, str(etcd.history).encode()) for each in names], await etcd.grant(KEEP_SECONDS))


async def read_deleted(etcd: Etcd, keys: Keys) -> tuple[str, ...]:
    """Return the addresses. Those from a backup do not count, because they may have been reused."""
    records, _ = await etcd.range(keys.deleted_addresses)
    current = str(etcd.history).encode()
    return tuple(each.key.removeprefix(keys.deleted_addresses) for each in records if each.value == current)

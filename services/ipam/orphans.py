"""Cleans up the endpoints, pod address blocks and former grants of nodes that do not exist.

Only etcd corruption or a direct write to etcd orphans endpoints or blocks, which would leak
addresses. The missing node is shown as stale in ``cilia status``. Its data is removed after
``dead_seconds``, or by ``cilia node delete``.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

import msgspec

from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Staleness
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Etcd, Txn, absent, delete, put, unchanged
from services.ipam.cache import IpamCache, LastGrant, StaleMark
from services.ipam.removal import NodeRemover

log = logging.getLogger(__name__)

ROUNDS: Final = 12
"""Number of rounds per ``dead_seconds``. Rounds are counted instead of time, so that a clock step
or a process stall cannot shorten the grace period of a live node that is about to register.
"""
ROUND_SECONDS: Final = 600.0
"""Interval between rounds if ``dead_seconds`` is 0, which disables removal."""
KEEP_SECONDS: Final = 7 * 86_400
"""How long a removed node's blocks are remembered."""


@dataclass(slots=True)
class OrphanCollector:
    """Reports and removes orphans. The leader runs it; two overlapping leaders are harmless.

    Attributes:
        dead_seconds: How long orphans are reported before they are removed; 0 keeps them.
    """

    etcd: Etcd
    keys: Keys
    cache: IpamCache
    removal: NodeRemover
    dead_seconds: float
    wall_ns: Callable[[], int] = time.time_ns
    _rounds: dict[NodeName, int] = field(default_factory=dict)
    """For each missing node, the number of consecutive rounds in which it had orphans."""

    async def run(self) -> None:
        """Check for orphans periodically, until cancelled."""
        self._rounds = {}
        while True:
            await asyncio.sleep(self.dead_seconds / ROUNDS or ROUND_SECONDS)
            try:
                await self.collect()
            except (Unavailable, Refused) as error:  # the next round continues the work
                log.warning("failed to delete endpoints and address blocks of removed nodes, will retry: %s", error)

    async def collect(self) -> None:
        """Report new orphans, and remove those whose grace period has expired.

        Raises:
            Unavailable, Refused: The round failed. Some orphans may have been processed.
        """
        members = set(self.cache.nodes)  # a copy, because a node may be removed during the read
        names = {*map(NodeName, await self.etcd.children(self.keys.endpoints, members))}
        names |= {block.node for block in self.cache.blocks}
        self._rounds = {name: self._rounds.get(name, 0) + 1 for name in names - self.cache.nodes.keys()}
        for name, rounds in self._rounds.items():
            mark = self.cache.stale.get(name)
            if mark is None:
                await self._mark_orphan(name)
            elif self.dead_seconds and rounds > ROUNDS:
                await self._remove(name, mark)
        for name, mark in list(self.cache.stale.items()):
            if name not in names and name not in self.cache.nodes:
                key = self.keys.stale_node(name)
                await self.etcd.txn(Txn((absent(self.keys.node(name)), unchanged(key, mark.revision)), (delete(key),)))

    async def _mark_orphan(self, name: NodeName) -> None:
        key = self.keys.stale_node(name)
        mark = put(key, msgspec.json.encode(Staleness(self.wall_ns(), self.dead_seconds)))
        if (await self.etcd.txn(Txn((absent(self.keys.node(name)), absent(key)), (mark,)))).succeeded:
            log.warning("found endpoints or address blocks of node %s, which is not registered", name)

    async def _remove(self, name: NodeName, mark: StaleMark) -> None:
        conditions = (absent(self.keys.node(name)), unchanged(self.keys.stale_node(name), mark.revision))
        if await self.removal.remove(name, conditions=conditions) is not None:
            log.warning("removed the endpoints and address blocks of node %s, which is not registered", name)


@dataclass(frozen=True, slots=True)
class LastGrantGc:
    """Expires last-grant records. The leader runs it; two overlapping leaders are harmless.

    Such a record lets a node get the same blocks back if it returns. One periodic pass adds a
    timestamp to the record, and a later pass deletes it. Both writes require the record to be
    unchanged, because a returning node rewrites it.
    """

    etcd: Etcd
    keys: Keys
    cache: IpamCache
    wall_ns: Callable[[], int] = time.time_ns

    async def run(self) -> None:
        """Run a round periodically, until cancelled."""
        while True:
            await asyncio.sleep(ROUND_SECONDS)
            try:
                await self.collect()
            except Unavailable as error:  # the next round continues the work
                log.warning("failed to clean up the records of previous block allocations, will retry: %s", error)

    async def collect(self) -> None:
        """Timestamp the records of newly removed nodes, and delete expired records.

        Raises:
            Unavailable: etcd does not respond. Some records may have been processed.
        """
        for txn in list(self._plan_transactions(self.wall_ns())):
            await self.etcd.txn(txn)

    def _plan_transactions(self, now_ns: int) -> Iterator[Txn]:
        for node, memory in self.cache.former_grants.items():
            removed_ns = memory.row.removed_ns
            if node in self.cache.nodes:
                continue
            if not removed_ns:
                yield self._txn_if_node_gone(node, memory, now_ns)
            elif now_ns - removed_ns > KEEP_SECONDS * 10**9:
                yield self._txn_if_node_gone(node, memory, 0)

    def _txn_if_node_gone(self, node: NodeName, memory: LastGrant, removed_ns: int) -> Txn:
        """Return the transaction that timestamps a removed node's record, or deletes it for time
        0.
        """
        key = self.keys.former_grant(node)
        dated = put(key, msgspec.json.encode(msgspec.structs.replace(memory.row, removed_ns=removed_ns)))
        return Txn(
            (unchanged(key, memory.revision), absent(self.keys.node(node))), (dated if removed_ns else delete(key),)
        )

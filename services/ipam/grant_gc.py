"""Deletes old records of which address blocks a removed node had.

Such a record lets a node get the same blocks back if it returns. One periodic pass adds a timestamp
to the record, and a later pass deletes it. Both writes require the record to be unchanged, because
a returning node rewrites it.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

import msgspec

from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, Txn, absent, delete, put, unchanged
from services.ipam.cache import IpamCache, LastGrant

log = logging.getLogger(__name__)

ROUND_SECONDS: Final = 600.0
KEEP_SECONDS: Final = 7 * 86_400
"""How long a removed node's blocks are remembered."""


@dataclass(frozen=True, slots=True)
class LastGrantGc:
    """Expires last-grant records. The leader runs it; two overlapping leaders are harmless."""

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

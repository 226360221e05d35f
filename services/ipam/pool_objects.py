"""Keeps the pod address pools in etcd in sync with the CiliumPodIPPool objects, on the leader.

The pool of a deleted object is *retired*: it accepts no new pods, and is deleted when its last
block is released.
"""

import logging
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Final

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.tables import Pool
from cilia.model.allocation.pod_pools import AddressSpace, PoolConflict
from cilia.runtime.net.spans import Span
from cilia.store.kvstore import Etcd, Txn, absent, delete, put, unchanged_prefix
from services.ipam.cache import IpamCache

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 0.2
RECHECK_SECONDS: Final = 10.0
"""Interval of the checks while a change waits for nodes to return blocks or addresses."""


class PoolObjectSync:
    """Writer of the pools that objects define."""

    def __init__(self, etcd: Etcd, keys: Keys, state: IpamCache) -> None:
        self._etcd, self._keys, self._cache = etcd, keys, state
        self._conflicts: dict[str, str] = {}

    async def run(self) -> None:
        """Apply changed objects until cancelled."""
        while True:
            await self._cache.pools_changed.wait(await self.step())

    async def step(self) -> float | None:
        """Write the pools of one object; return the seconds after which another step is due."""
        space, objects = address_space(self._cache), self._cache.pool_objects
        bindings = [row.binding for row in space.pools.values() if row.binding]
        conflicts = {}
        for name in sorted({*objects, *(each.name for each in bindings)}):
            if name in objects and objects[name] is None:
                continue
            try:
                changes = space.changes_for(name, objects.get(name))
            except PoolConflict as conflict:
                if self._conflicts.get(name) != str(conflict):
                    log.warning("failed to apply CiliumPodIPPool %s, will retry: %s", name, conflict)
                conflicts[name] = self._conflicts[name] = str(conflict)
                continue
            if changes:
                await self._write(changes)
                return RETRY_SECONDS
        self._conflicts = conflicts
        return RECHECK_SECONDS if conflicts or any(each.is_retired for each in bindings) else None

    async def _write(self, changes: Mapping[str, Pool | None]) -> None:
        """Write rows, unless a pool, their blocks or a remote cluster is newer than the cache."""
        keys = self._keys
        prefixes = (keys.pools, keys.remotes, *(keys.block(name, "") for name in changes))
        conditions = [unchanged_prefix(prefix, self._cache.revision) for prefix in prefixes]
        conditions += [absent(keys.pool(name)) for name in changes if name not in self._cache.pools]
        writes = [
            put(keys.pool(name), msgspec.json.encode(row)) if row else delete(keys.pool(name))
            for name, row in changes.items()
        ]
        await self._etcd.txn(Txn(conditions, writes))


def address_space(state: IpamCache) -> AddressSpace:
    """Return the addresses that pools, nodes and remote clusters use."""
    rows = {name: pool.row for name, pool in state.pools.items()}
    return AddressSpace(rows, cache(lambda: list(_node_ranges(state))), state.remotes.values())


def _node_ranges(state: IpamCache) -> Iterator[tuple[str, Span]]:
    yield from ((block.node, Span.of(block.cidr)) for block in state.blocks)
    for node in state.nodes.values():
        yield from ((node.name, Span.of(each)) for each in (node.ipv4, node.ipv6, *node.addresses) if each)

"""Receives the local Services and backends, to share global Services with remote clusters.

The loadbalancer component publishes this data. Every replica of the mesh component subscribes to
it, so that a new leader does not have to load it first.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

from cilia.bus import Bus
from cilia.contracts.services import BACKENDS, SERVICES
from cilia.runtime.process.lifecycle import Loop
from cilia.table.subscriber import ALL, TableSubscriber
from services.mesh.exports.shared_backends import SharedBackends

K = TypeVar("K")
V = TypeVar("V")


class ServiceTables:
    """Subscriptions to Services and backends, which feed ``shares``."""

    def __init__(self, bus: Bus, shares: SharedBackends) -> None:
        self._services = TableSubscriber(bus, SERVICES, ALL)
        self._backends = TableSubscriber(bus, BACKENDS, ALL)
        self._shares = shares
        self._is_feeding = False

    def loops(self) -> dict[str, Loop]:
        """Return its loops, for the supervisor."""
        return {"services": self._services.run, "backends": self._backends.run, "shares": self._feed}

    def has_reached(self, revision: int) -> bool:
        """Return True if ``shares`` has the Services and backends of an etcd revision."""
        # The empty name stands for the shards that have no rows yet.
        return self._is_feeding and all(
            table.complete and all(table.sequence(shard) >= revision for shard in ("", *table.shards))
            for table in (self._services, self._backends)
        )

    async def _feed(self) -> None:
        await self._services.wait_complete()
        await self._backends.wait_complete()
        for change in self._backends.take_changes():  # apply all shards before updating the export
            self._shares.feed_backends(change.upserts, change.removes)
            await asyncio.sleep(0)
        self._apply_pending()
        self._is_feeding = True
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow(self._services, self._shares.feed_services))
            group.create_task(self._follow(self._backends, self._shares.feed_backends))

    async def _follow(self, table: TableSubscriber[K, V], feed: Callable[[Mapping[K, V], Iterable[K]], None]) -> None:
        async for changes in table.changes():
            for change in changes:
                feed(change.upserts, change.removes)
            self._apply_pending()

    def _apply_pending(self) -> None:
        """Apply the pending changes of both tables, and update the exported backends."""
        for services in self._services.take_changes():
            self._shares.feed_services(services.upserts, services.removes)
        for backends in self._backends.take_changes():
            self._shares.feed_backends(backends.upserts, backends.removes)
        self._shares.update_exports()

"""Watches etcd, and updates the Services and backends that the loadbalancer component publishes.

No other task writes the component's cache. A large update yields to the event loop, and so does the
validation of a large request. A lock keeps the two apart, so that a request never sees a
half-updated cache. No table is committed before the rows of all tables are computed.
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any, Final

from cilia.bus import Bus
from cilia.contracts.announcements import CONDITIONS
from cilia.contracts.ids import Revision
from cilia.contracts.principals import Role
from cilia.contracts.services import BACKENDS, SERVICES
from cilia.runtime.concurrency.notify import Signal, finishes_within
from cilia.runtime.concurrency.time_slice import Steps, run_sliced
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Changes, Etcd, KvstoreError, Reset
from cilia.store.replica.informer import BaseInformer, commit_step, install_tables
from cilia.store.replica.mirror import Mirror
from cilia.table.churn import ChurnPublisher
from cilia.table.publisher import TablePublisher
from cilia.table.reload import Reload
from services.loadbalancer.state.records import LoadBalancerKeys
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.derivation import ChangedRows

log = logging.getLogger(__name__)

WATCH_SECONDS: Final = 0.01
"""Time within which a watch usually delivers a write."""
Rows = dict[TablePublisher[Any, Any], dict[Any, Any]]
"""The changed rows of some tables; None marks a removed row."""


class Informer(BaseInformer):
    """Applies etcd's changes to the cache and the tables.

    Attributes:
        turn: The lock that a task holds while it needs the cache to stay at one revision.
        publishers: Those of the Services and of the backends.
        conditions: The publisher of the objects' conditions, to which features add rows.
        cleared: Emitted before a reload, when the features must attach new tables to the cache.
        derivations: Each brings a feature's tables up to date, and returns the changed rows.
    """

    subject = Role.LOADBALANCER

    def __init__(
        self, bus: Bus, etcd: Etcd, keys: LoadBalancerKeys, mirror: Mirror, external_networks: tuple[str, ...] = ()
    ) -> None:
        super().__init__()
        self.bus, self.etcd, self.keys, self._mirror = bus, etcd, keys, mirror
        self.cache, self.barrier = Cache(keys, external_networks), mirror.barrier
        self.publishers: tuple[TablePublisher[Any, Any], ...] = (
            TablePublisher(bus, SERVICES),
            ChurnPublisher(bus, BACKENDS),
        )
        self.conditions = TablePublisher(bus, CONDITIONS)
        self.cleared = Signal[[]]()
        self.derivations: list[Callable[[Reset | Changes, ChangedRows], Steps[Rows]]] = []
        self.turn = asyncio.Lock()

    async def catch_up(self) -> Revision:
        """Wait until the tables have reached etcd's current revision, and return their revision.

        A write outside the cluster's key prefix triggers no watch. This replica would never reach
        that revision, and neither would the leader if this replica loaded its state at it. A write
        inside the prefix advances both.

        Raises:
            Unavailable: etcd does not respond, or was restored and has not been reloaded yet.
        """
        now = await self._mirror.confirm()
        if is_watched := now > self.publishers[0].changelog.heads.start:
            await finishes_within(WATCH_SECONDS, self.reach(now))
        if not is_watched or self.revision < now:
            await self.reach_in_time(await self.etcd.put(self.keys.progress(Role.LOADBALANCER), b""))
        return self.revision

    async def count_applied(self) -> dict[str, int]:
        """Return the number of objects that users have applied, for each kind that has any."""
        async with self.turn:
            return +self.cache.applied

    async def store_records(self, subject: str, writes: Mapping[str, bytes | None]) -> bool:
        """Store or delete (None) the leader's findings. Return False if that must be repeated.

        They are in etcd so that all replicas derive the same rows from them.
        """
        if self.barrier.is_recovering:
            return False
        try:
            await self.etcd.delete_many([key for key, value in writes.items() if value is None])
            await self.reach_in_time(await self.etcd.put_many((key, value) for key, value in writes.items() if value))
        except (KvstoreError, Unavailable) as error:
            log.warning("failed to store %s, will retry: %s", subject, error)
            return False
        return True

    def _watch(self) -> AsyncIterator[Reset | Changes]:
        return self._mirror.follow(tuple(self.cache.folds))

    async def _apply(self, step: Reset | Changes) -> None:
        async with self.turn:
            await self._apply_step(step)

    async def _apply_step(self, step: Reset | Changes) -> None:
        if isinstance(step, Reset):
            await run_sliced(self.cache.pods.drain())
            await run_sliced(self.cache.tables.drain())
            self.cache.clear()
            self.cleared.emit()
        else:
            self.cache.heard_ns = time.time_ns()
        difference = await run_sliced(self.cache.apply_events(step.events))
        changed: Rows = {self.conditions: self.cache.tables.conditions.take_changes()}
        for derive in self.derivations:
            for publisher, rows in (await run_sliced(derive(step, difference))).items():
                changed[publisher] = changed[publisher] | rows if publisher in changed else rows
        for publisher, rows in changed.items():
            commit_step(publisher, rows, step, self._mirror.epoch)
        tables: tuple[dict[Any, Any], ...] = difference
        if isinstance(step, Changes):
            for publisher, rows in zip(self.publishers, tables, strict=True):
                commit_step(publisher, rows, step, self._mirror.epoch)
            return
        reloads = [Reload(publisher.changelog.table) for publisher in self.publishers]
        for publisher, reload, rows in zip(self.publishers, reloads, tables, strict=True):
            await run_sliced(reload.prepare(rows, publisher.changelog.rows))
        await run_sliced(install_tables(self.publishers, reloads, step.revision, self._mirror.epoch))

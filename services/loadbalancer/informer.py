"""Watches etcd, and updates the Services and backends that the loadbalancer component publishes.

No other task writes the component's cache. A large update yields to the event loop, and so does the
validation of a large request. A lock keeps the two apart, so that a request never sees a
half-updated cache.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from typing import Any, Final

from cilia.bus import Bus
from cilia.contracts.ids import Revision
from cilia.contracts.principals import Role
from cilia.contracts.services import BACKENDS, SERVICES
from cilia.model.gateway.inputs import GatewaySettings
from cilia.runtime.concurrency.notify import Wakeup, finishes_within
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.store.kvstore import Changes, Etcd, Reset
from cilia.store.replica.informer import BaseInformer, commit_step, install_tables
from cilia.store.replica.mirror import Mirror
from cilia.table.churn import ChurnPublisher
from cilia.table.publisher import TablePublisher
from cilia.table.reload import Reload
from services.loadbalancer.advertising.publication import AnnouncementPublisher
from services.loadbalancer.egress.publication import EgressPublisher
from services.loadbalancer.gateways.publication import GatewayPublisher
from services.loadbalancer.state.records import LoadBalancerKeys
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.derivation import ChangedRows

WATCH_SECONDS: Final = 0.01
"""Time within which a watch usually delivers a write."""


class Informer(BaseInformer):
    """Applies etcd's changes to the cache and the tables.

    Attributes:
        turn: The lock that a task holds while it needs the cache to stay at one revision.
        records_due: Set when the leader's records about gateways may be outdated.
    """

    subject = Role.LOADBALANCER

    def __init__(
        self,
        bus: Bus,
        etcd: Etcd,
        keys: LoadBalancerKeys,
        mirror: Mirror,
        settings: GatewaySettings | None = None,
        *,
        has_egress: bool = False,
    ) -> None:
        super().__init__()
        self.bus, self.etcd, self.keys, self._mirror = bus, etcd, keys, mirror
        self.cache = Cache(keys, settings, has_egress=has_egress)
        self.publishers: tuple[TablePublisher[Any, Any], ...] = (
            TablePublisher(bus, SERVICES),
            ChurnPublisher(bus, BACKENDS),
        )
        self.publication = AnnouncementPublisher(bus)
        self.barrier = mirror.barrier
        self.publication.guard(self.barrier)
        self.gateways, self.records_due = GatewayPublisher(bus, self.barrier), Wakeup()
        self.egress = EgressPublisher(bus)
        self.egress.guard(self.barrier)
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

    def _watch(self) -> AsyncIterator[Reset | Changes]:
        return self._mirror.follow(self.cache.prefixes)

    async def _apply(self, step: Reset | Changes) -> None:
        async with self.turn:
            await self._apply_step(step)

    async def _update_gateways(self, step: Reset | Changes, difference: ChangedRows) -> None:
        tables = self.cache.gateways
        changed = await run_sliced(tables.recompute())
        self.gateways.commit(changed, step, self._mirror.epoch, is_used=tables.is_used)
        if tables.workloads:
            for gateway in tables.workloads.keys() & {
                *difference.services,
                *(key.service for key in difference.backends),
            }:
                self.gateways.reconfigured.emit(gateway)
        if (
            isinstance(step, Reset)
            or changed.workloads
            or (tables.is_used and not tables.stored_settings)
            or any(event.key.startswith(self.keys.gateway_records) for event in step.events)
        ):
            self.records_due.set()

    async def _apply_step(self, step: Reset | Changes) -> None:
        if isinstance(step, Reset):
            await run_sliced(self.cache.pods.drain())
            await run_sliced(self.cache.tables.drain())
            self.cache.clear()
        else:
            self.cache.heard_ns = time.time_ns()
        difference = await run_sliced(self.cache.apply_events(step.events))
        advertised = await run_sliced(self.cache.advertising.recompute(difference.services))
        advertised.conditions.update(self.cache.tables.conditions.take_changes())
        egress = await run_sliced(self.cache.egress.recompute())
        advertised.conditions.update(egress.conditions)
        self.egress.commit(egress, step, self._mirror.epoch)
        self.publication.commit(advertised, step, self._mirror.epoch)
        await self._update_gateways(step, difference)
        tables: tuple[dict[Any, Any], ...] = difference
        if isinstance(step, Changes):
            for publisher, rows in zip(self.publishers, tables, strict=True):
                commit_step(publisher, rows, step, self._mirror.epoch)
            return
        reloads = [Reload(publisher.changelog.table) for publisher in self.publishers]
        for publisher, reload, rows in zip(self.publishers, reloads, tables, strict=True):
            await run_sliced(reload.prepare(rows, publisher.changelog.rows))
        await run_sliced(install_tables(self.publishers, reloads, step.revision, self._mirror.epoch))

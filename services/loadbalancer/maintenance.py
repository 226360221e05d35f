"""Background maintenance of Services, on the leader of the loadbalancer component.

It retries the allocation for Services that still lack an address, and updates the Services that
have the addresses of nodes. It also deletes the state overrides of backends that no longer exist,
and stores the setting ``external_networks``.
Concurrent runs are safe, because a write succeeds only if the data that it is based on is
unchanged.
"""

import logging
import time
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Final

from msgspec.json import encode

from cilia.contracts.history import PolicyRevision
from cilia.runtime.concurrency.lease_timing import wait_for_tick
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.runtime.errors import Refused
from cilia.runtime.net.spans import Span
from cilia.store.kvstore import KvstoreError, Txn, delete, unchanged
from services.loadbalancer.changes.marks import find_orphans
from services.loadbalancer.changes.plan import plan_objects
from services.loadbalancer.changes.store import Store
from services.loadbalancer.config import Config
from services.loadbalancer.informer import Informer

log = logging.getLogger(__name__)

ROUND_SECONDS: Final = 1.0
RETRY_ROUNDS: Final = 30
"""Rounds between retries of pending Services if no object changes. Node removals free addresses."""


@dataclass(frozen=True, slots=True)
class Maintenance:
    """The leader's background maintenance."""

    config: Config
    informer: Informer
    store: Store

    async def run(self) -> None:
        """Run a round each second, until cancelled."""
        await self.informer.ready.wait()
        cache, tried = self.informer.cache, None
        for number in count():
            await self.informer.barrier.wait_for()  # until then, etcd may lack backends and allocations
            if cache.stored_networks != tuple(map(Span.of, self.config.external_networks)):
                setting = {self.informer.keys.external_networks: encode(self.config.external_networks)}
                await self.informer.store_records("the setting external_networks", setting)
            try:
                await self._delete_orphan_overrides()
                pending, on_nodes = bool(cache.catalog.pending), bool(cache.catalog.on_nodes)
                nodes = cache.candidates, cache.candidates.version  # a reload replaces the object
                now = pending and (cache.head, number // RETRY_ROUNDS), on_nodes and nodes
                if (pending or on_nodes) and now != tried:
                    cause = PolicyRevision("", time.time_ns(), "", ())
                    await self.store.change(partial(plan_objects, self.config, {}), cause)
                    tried = now
            except (Refused, KvstoreError) as error:
                log.warning(
                    "failed to delete the state overrides of removed backends, "
                    "or to allocate addresses to pending Services, will retry: %s",
                    error,
                )
            await wait_for_tick(ROUND_SECONDS)

    async def _delete_orphan_overrides(self) -> None:
        informer, batch_size = self.informer, self.informer.etcd.limits.group.operations
        async with informer.turn:
            orphans = list((await run_sliced(find_orphans(informer.keys, informer.cache))).items())
        for part in (orphans[at : at + batch_size] for at in range(0, len(orphans), batch_size)):
            await informer.etcd.txn(Txn([unchanged(*each) for each in part], [delete(key) for key, _ in part]))

"""Prepares a new etcd for its clients, and then maintains its users and the saved state."""

import asyncio
import logging
from typing import Any

from msgspec.structs import replace

from cilia.contracts.keys import Keys
from cilia.runtime.concurrency.cancellation import CLEANUP_SECONDS, cancel_all
from cilia.store.kvstore import connect_kvstore
from cilia.store.kvstore.users import enforce_permissions
from cilia.store.replica.rebuild import begin_recovery, read_history
from services.kubernetes.enrolment.secrets import record_members
from services.kubernetes.manager.context import Context
from services.kubernetes.manager.record import Phase, Record
from services.kubernetes.saved.state import EtcdEmptied, SavedState

log = logging.getLogger(__name__)


class Contents:
    """The leader's work inside etcd. Each method makes one pass."""

    def __init__(self, context: Context) -> None:
        self._context, self._config, self._records = context, context.config, context.records
        self._keys = Keys(self._config.cluster)
        self._saved = SavedState(context.client, namespace=self._config.namespace, cluster=self._config.cluster)

    async def prepare_and_save(self) -> None:
        """Prepare a new etcd, or copy the changes of a ready one until its voters change."""
        if (record := self._records.current.record) is None:
            return
        outdated = asyncio.Event()

        def check_record(_: str) -> None:
            if _cluster_of(self._records.current.record) != _cluster_of(record):
                outdated.set()

        work = asyncio.create_task(self._save(record) if record.phase is Phase.READY else self._prepare(record))
        tasks = (work, asyncio.create_task(outdated.wait()))
        try:
            with self._records.watch.subscribe(check_record):
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_all(*tasks, again_seconds=CLEANUP_SECONDS)
        if not work.cancelled():
            work.result()

    async def maintain(self) -> None:
        """Record a ready etcd's members and history, and update its users."""
        record = self._records.current.record
        if record is None or record.phase is not Phase.READY:
            return
        urls = map(self._config.peer_url, record.voters)
        await record_members(self._context.client, self._config.namespace, urls, cluster=self._config.cluster)
        config = self._config.etcd(record.epoch, record.voters)
        await enforce_permissions(config, self._config.cluster)
        async with connect_kvstore(config) as etcd:
            await self._update(record, history=max(record.history, await read_history(etcd, self._keys)))

    async def _save(self, record: Record) -> None:
        async with connect_kvstore(self._config.etcd(record.epoch, record.voters)) as etcd:
            try:
                await self._saved.save_changes(etcd, record.epoch)
            except EtcdEmptied:
                self._context.emptied_epoch = record.epoch
                raise

    async def _prepare(self, record: Record) -> None:
        config = self._config.etcd(record.epoch, record.voters)
        await enforce_permissions(config, self._config.cluster)
        async with connect_kvstore(config) as etcd:
            is_empty = record.phase in (Phase.NEW, Phase.REBUILT)
            is_filled = is_empty and await self._saved.write_back(etcd, record.epoch)
            if is_filled or record.phase in (Phase.REBUILT, Phase.RESTORED):
                await begin_recovery(etcd, self._keys, after_history=record.history, has_saved_state=is_filled)
            history = await read_history(etcd, self._keys)
        log.info("the %s etcd cluster is ready", record.phase, extra={"epoch": record.epoch})
        await self._update(record, phase=Phase.READY, history=history)

    async def _update(self, record: Record, **fields: Any) -> None:
        stored = self._records.current
        if stored.record and stored.record.epoch == record.epoch:
            await self._records.write(stored, replace(stored.record, **fields))


def _cluster_of(record: Record | None) -> object:
    return record and (record.epoch, record.phase, record.voters)

"""Adds an entry to the policy history when etcd was restored, whichever tool restored it.

The leader records etcd's cluster ID and history number (:mod:`cilia.store.kvstore.history`).
``cilia restore`` changes the ID, and a restore that any process notices raises the number.
"""

import asyncio
import time
from typing import Final

import msgspec

from cilia.contracts.history import PolicyRevision
from cilia.contracts.keys import Keys
from cilia.runtime.concurrency.lease_timing import wait_for_tick
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, Txn, put, unchanged
from cilia.store.kvstore.errors import KvstoreError
from cilia.store.replica.history import record_change
from cilia.store.replica.marks import Marks, Step

CHECK_SECONDS: Final = 2.0
SAME_RESTORE_SECONDS: Final = 60.0
"""Time in which a higher history number is taken for the restore that a new ID has shown."""
MESSAGE: Final = "etcd was restored or emptied; any changes between the previous entry and the restore are undone"
REBUILT_MESSAGE: Final = "etcd was rebuilt with the policies of the saved state"


class _Origin(msgspec.Struct, frozen=True):
    cluster_id: int
    history: int = 0


class RestoreLog:
    """Writes the entries. The leader runs it."""

    def __init__(self, etcd: Etcd, keys: Keys) -> None:
        self._etcd, self._keys = etcd, keys
        self._same_restore_until = 0.0

    async def run(self) -> None:
        """Check at the start and in each new history, until cancelled."""
        while True:
            history = self._etcd.history
            try:
                await self.check()
            except KvstoreError as error:
                raise Unavailable("the policy history", str(error)) from error
            while self._etcd.history == history:
                await wait_for_tick(CHECK_SECONDS)

    async def check(self) -> None:
        """Record etcd's ID and history number, and add an entry if they have changed."""
        etcd, key, now = self._etcd, f"{self._keys.progress('policy')}/origin", asyncio.get_running_loop().time()
        record = await etcd.get(key)
        found = _Origin(etcd.seen_cluster_id, etcd.history)
        try:
            known = msgspec.json.decode(record.value if record else b"", type=_Origin)
        except ValueError:
            known = _Origin(found.cluster_id)
        if not found.cluster_id or (record and known == found):  # without an ID, a newer history has begun
            return
        writes = [put(key, msgspec.json.encode(found))]
        has_new_id, has_new_history = known.cluster_id != found.cluster_id, known.history < found.history
        if has_new_id or (has_new_history and now >= self._same_restore_until):
            marks = Marks(self._keys, (await etcd.range(self._keys.histories))[0])
            is_rebuilt = marks.has_ever(Step.SAVED, str(found.cluster_id))
            entry = PolicyRevision("cilia", time.time_ns(), "restore", (), REBUILT_MESSAGE if is_rebuilt else MESSAGE)
            writes.append(record_change(self._keys.policy_revisions, entry))
        await etcd.txn(Txn((unchanged(key, record.mod_revision if record else 0),), writes))
        self._same_restore_until = now + SAME_RESTORE_SECONDS if has_new_id and not has_new_history else 0.0

"""Detects an etcd restore by remembering the most recent events that a replica received.

After a reconnection, a restored etcd may already have passed the last known revision. Resuming the
watch would then keep state that the backup lacks. The replica therefore first checks that etcd
still has those events.
"""

import logging
from collections.abc import Iterable
from typing import Final

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.client import Etcd
from cilia.store.kvstore.errors import Compacted
from cilia.store.kvstore.history import Restored
from cilia.store.kvstore.operations import Event, Record, Txn, get

log = logging.getLogger(__name__)

FIRST_DELAY_SECONDS: Final = 0.05
MAX_DELAY_SECONDS: Final = 0.5
MAX_EVENTS: Final = 8
"""Number of events to remember. One is not enough, because a deleted key may be absent from the
backup too.
"""


class RestoreDetector:
    """Remembers the most recent event of a few keys, and checks that etcd still has them."""

    def __init__(self) -> None:
        self._events: dict[str, Event] = {}

    def begin(self, records: Iterable[Record]) -> None:
        """Forget all events, and remember the newest of these records."""
        newest = max(records, key=lambda record: record.mod_revision, default=None)
        self._events = {} if newest is None else {newest.key: Event(newest, removed=False)}

    def add(self, events: Iterable[Event]) -> None:
        """Remember events, given in revision order."""
        for event in events:
            self._events.pop(event.key, None)
            self._events[event.key] = event
            if len(self._events) > MAX_EVENTS:
                del self._events[next(iter(self._events))]

    async def check_with_retry(self, etcd: Etcd, revision: int) -> None:
        """Run :meth:`check`, and retry with backoff while etcd is unavailable."""
        backoff = Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS)
        while True:
            try:
                await self.check(etcd, revision)
                return
            except Restored:
                raise
            except Unavailable as error:
                log.debug("failed to check whether etcd was restored, will retry: %s", error)
            await backoff.sleep()

    async def check(self, etcd: Etcd, revision: int = 0) -> int:
        """Check that etcd was not restored from a backup, and return its current revision.

        Raises:
            Restored: etcd is older than ``revision``, or lacks an event that this replica has seen.
            Unavailable: etcd does not respond.
        """
        # A copy: while the request is in flight, the watch may add events newer than the reply.
        events = tuple(self._events.values())
        outcome = await etcd.txn(Txn((), [get(event.key) for event in events]))
        if outcome.revision < revision:
            raise Restored(revision, f"etcd is now at revision {outcome.revision}")
        found = {record.key: record for record in outcome.records}
        for event in reversed(events):
            record = found.get(event.key)
            if record is not None and record.mod_revision < event.revision:
                raise Restored(
                    event.revision, f"etcd key {event.key} has reverted to the older revision {record.mod_revision}"
                )
            if record is None and not event.removed and not await _key_existed(etcd, event):
                raise Restored(event.revision, f"etcd has no record that key {event.key} was written then")
            if record is not None or not event.removed:
                break
        return outcome.revision


async def _key_existed(etcd: Etcd, event: Event) -> bool:
    """Return True if etcd's history shows that a deleted key was written at the event's revision.

    Return False if that revision was compacted, because it is safer to read everything again.
    """
    try:
        records, _ = await etcd.range(event.key, revision=event.revision)
    except Compacted:
        return False
    return any(record.key == event.key and record.mod_revision == event.revision for record in records)

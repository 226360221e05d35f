"""Keeps incomplete state away from the agents after etcd has lost data.

An agent applies no update of a new history before it has a snapshot. A replica therefore only has
to withhold snapshots until the recovery is complete (docs/internals/recovery.md).
"""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import aclosing
from functools import partial
from typing import Final

from nats.aio.msg import Msg

from cilia.contracts.ids import NodeName, history_of
from cilia.contracts.keys import Keys
from cilia.contracts.recovery import CHECKPOINT_HEADER, Checkpoint
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Changes, Compacted, Etcd, Event, Reset, Restored, Txn, delete, put, unchanged_prefix
from cilia.store.replica.marks import MAX_STARTS, Marks, Step, mark_key, put_mark, start_id

log = logging.getLogger(__name__)

_AGENT_INBOXES: Final = "_INBOX.agent."
LOOKUP_SECONDS: Final = 1.0


class Recovering(Unavailable):
    """A request has to wait for the end of a recovery."""

    def __init__(self) -> None:
        super().__init__("the cluster's state", "etcd has lost data that is being read again; see 'cilia status'")


class Barrier:
    """One replica's view of the recovery. Its :class:`~.mirror.Mirror` keeps the view current.

    Attributes:
        marks: The marks at the revision that the replica's cache and tables have reached.
        changed: Notified when the marks change.
    """

    def __init__(self, etcd: Etcd, keys: Keys, service: str) -> None:
        self._etcd, self._keys, self._service = etcd, keys, service
        self.marks = self._received = Marks(keys)
        self.changed = Broadcast()
        self._revision = self._last_change = 0
        self._lookup = ChangeLookup(etcd, keys)
        self._awaited_start = ""
        """The key of this replica's start, until the marks contain it."""

    def receive(self, step: Reset | Changes) -> None:
        """Note the marks in a step of etcd, before the replica applies the step.

        Raises:
            Restored: All marks are gone, so a user has deleted the cluster's keys.
        """
        prefix, marks = self._keys.histories, self._received
        if isinstance(step, Reset):
            marks = Marks(self._keys, step.below(prefix))
        elif news := {e.key: None if e.removed else e.record for e in step.events if e.key.startswith(prefix)}:
            marks = Marks(self._keys, filter(None, (marks.records | news).values()))
        if self._received.records and not marks.records:
            raise Restored(self._revision, "its keys have been deleted")
        if marks is not self._received:
            self._lookup.forget()
        if self._awaited_start in marks.records:
            self._awaited_start = ""
        self._received, self._revision = marks, step.revision
        self._last_change = self._last_change_after(step)

    def _last_change_after(self, step: Reset | Changes) -> int:
        if isinstance(step, Reset):
            return max((each.mod_revision for each in self._received.records.values()), default=0)
        return next((each.revision for each in reversed(step.events) if is_change(self._keys, each)), self._last_change)

    def apply(self) -> None:
        """Let the received marks take effect, after the replica has applied their step."""
        if self.marks is not self._received:
            self.marks = self._received
            self.changed.notify()

    def is_before(self, step: Step) -> bool:
        """Return True during a recovery that has not reached a step."""
        return self.marks.history < self._etcd.history or self.marks.is_before(step)

    @property
    def is_recovering(self) -> bool:
        """Whether a recovery is in progress."""
        return self.is_before(Step.RELEASED)

    @property
    def is_rebuilt(self) -> bool:
        """Whether this etcd has replaced another one, so that its recovery must need no admin."""
        return self.marks.has_ever(Step.REBUILT, str(self._etcd.seen_cluster_id))

    @property
    def has_saved_state(self) -> bool:
        """Whether this etcd began with a copy of all objects that users applied or synced."""
        return self.marks.has_ever(Step.SAVED, str(self._etcd.seen_cluster_id))

    async def wait_for(self, step: Step = Step.RELEASED) -> None:
        """Wait until the recovery, if there is one, has reached a step."""
        await self.changed.wait_until(lambda: not self.is_before(step))

    def withholds(self, request: Msg) -> bool:
        """Return True if a request comes from an agent during a recovery."""
        return self.is_recovering and request.reply.startswith(_AGENT_INBOXES)

    def start_before(self, revision: int) -> str:
        """Return the start that belongs into the checkpoint of a revision."""
        return self._received.start_before(revision)

    @property
    def latest_start(self) -> str:
        """The latest start in etcd. It is empty until etcd has the start of this replica."""
        return "" if self._awaited_start else self.start_before(self._revision)

    def checkpoint(self) -> Checkpoint:
        """Return the checkpoint of the last change that this replica has received."""
        return Checkpoint(self._last_change, self.start_before(self._last_change))

    async def record_start(self) -> None:
        """Record that this replica starts, before its other writes.

        If etcd is full, the replica serves reads, and the mark is written when there is space.
        """
        self._awaited_start = mark_key(self._keys, self._service, Step.STARTED, start_id(self._service))
        await self._etcd.put_first(self._awaited_start, b"0")
        await self.delete_old_starts()

    async def delete_old_starts(self) -> None:
        """Keep only this component's latest starts. A recovery counts as a start."""
        records, _ = await self._etcd.range(f"{self._keys.history(self._service)}/{Step.STARTED}/")
        records.sort(key=lambda each: each.mod_revision)
        await self._etcd.delete_many([each.key for each in records[:-MAX_STARTS]])

    async def mark(self, history: int, step: Step, name: str = "") -> None:
        """Record a step, unless etcd has lost data again since its work began in ``history``.

        Raises:
            Unavailable: The mark may not have been written.
        """
        if history != self._etcd.history:
            raise Recovering
        await self._etcd.txn(Txn((), (put_mark(self._keys, self._service, history, step, name),)))

    async def mark_read(self, history: int, source: str) -> None:
        """Record that a source exists and is completely stored, unless etcd says so already."""
        if not (self.marks.history == history and self.marks.has(Step.READ, source) and source in self.marks.sources):
            await self.mark(history, Step.READ, source)

    async def mark_counts(self, history: int, counts: Mapping[str, int]) -> None:
        """Replace this component's marks ``stored``, unless etcd has them already.

        Raises:
            Unavailable: The marks may not have been written.
        """
        prefix, value = mark_key(self._keys, self._service, Step.STORED) + "/", str(history).encode()
        wanted = {f"{prefix}{kind}/{count}" for kind, count in counts.items()}
        stored = {key: each.value for key, each in self.marks.records.items() if key.startswith(prefix)}
        writes = [put(key, value) for key in sorted(wanted) if stored.get(key) != value]
        writes += map(delete, sorted(stored.keys() - wanted))
        if history != self._etcd.history:
            raise Recovering
        if writes:
            await self._etcd.txn(Txn((), writes))

    async def verify(self, request: Msg) -> None:
        """Check that etcd has the checkpoint of a request. If it does not, begin a recovery.

        Raises:
            Unavailable: The request must not be served from this replica's current state.
        """
        checkpoint = Checkpoint.parse((request.headers or {}).get(CHECKPOINT_HEADER, ""))
        await self.verify_witness(NodeName(request.reply.removeprefix(_AGENT_INBOXES).partition(".")[0]), checkpoint)

    async def verify_witness(self, node: NodeName, checkpoint: Checkpoint) -> None:
        """Like :meth:`verify`, for a checkpoint that an agent has sent in a response."""
        if await self._has_checkpoint(checkpoint, self._received, self._revision):
            return
        keys = self._keys
        records, now = await self._etcd.range(keys.histories)
        marks = Marks(keys, records)
        if not marks.history == history_of(now) == self._received.history:
            raise Recovering
        if not await self._has_checkpoint(checkpoint, marks, now):
            mark = partial(put_mark, keys, self._service, history_of(checkpoint.revision) + 1)
            writes = (mark(Step.HELD), mark(Step.WITNESS, node))
            if (await self._etcd.txn(Txn((unchanged_prefix(keys.histories, now),), writes))).succeeded:
                log.error("etcd has lost revision %d, which %s has seen", checkpoint.revision, node)
            raise Recovering

    async def _has_checkpoint(self, checkpoint: Checkpoint, marks: Marks, now: int) -> bool:
        if not marks.has_checkpoint(checkpoint, now):
            return False
        if not checkpoint.revision or history_of(checkpoint.revision) != marks.history:
            return True
        is_since_own_start = not self._awaited_start and checkpoint.start == marks.start_before(now)
        return is_since_own_start or not await self._lookup.is_lost(checkpoint)


# Makes and verifies the revisions of checkpoints (docs/internals/recovery.md).
#
# A restored etcd expires the leaders' leases before any replica starts. That alone takes it past
# the revisions that a recent backup lacks. A checkpoint therefore names a *change*, which is any
# event except the deletion of a leader's key.


def is_change(keys: Keys, event: Event) -> bool:
    """Return True if a checkpoint may name the revision of an event."""
    return not (event.removed and event.key.startswith(keys.leaders))


class ChangeLookup:
    """Looks up in etcd's history whether the revisions of checkpoints are changes."""

    def __init__(self, etcd: Etcd, keys: Keys) -> None:
        self._etcd, self._keys = etcd, keys
        self._lock = asyncio.Lock()
        self._found: dict[str, int] = {}
        """Start -> the newest revision after it that etcd has. It then has the older ones too."""

    def forget(self) -> None:
        """Discard the results of earlier lookups."""
        self._found = {}

    async def is_lost(self, checkpoint: Checkpoint) -> bool:
        """Return True if etcd's history shows that a checkpoint's revision is not a change."""
        revision, start = checkpoint
        async with self._lock:
            if revision <= self._found.get(start, 0):
                return False
            try:
                async with asyncio.timeout(LOOKUP_SECONDS):
                    if not await self._has_change_at(revision):
                        return True
            except (Compacted, Unavailable, TimeoutError) as error:
                log.debug("failed to look up revision %d in etcd's history: %r", revision, error)
            self._found[start] = revision
            return False

    async def _has_change_at(self, revision: int) -> bool:
        # Begin earlier, because etcd omits a deletion at the revision of its last compaction.
        async with aclosing(self._etcd.watch(self._keys.root, revision - 1)) as batches:
            async for batch in batches:
                if batch.revision >= revision:
                    return any(each.revision == revision and is_change(self._keys, each) for each in batch.events)
        return True

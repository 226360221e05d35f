"""Keeps a local copy of a table that another component publishes on NATS, and reports changes.

It subscribes to updates first, and buffers them until a snapshot of the table has arrived. Updates
can be lost in the NATS server, on a broken connection, or when a slow subscriber's queue is full. A
gap in the sequence numbers, or the publisher's next heartbeat, reveals the loss.
"""

import asyncio
import logging
import time
import zlib
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from enum import Enum, auto
from random import Random
from typing import Final, Generic, Literal, TypeVar

import msgspec
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription

from cilia.bus import Bus
from cilia.contracts.distribution import Beacon, Delta, DeltaBatch, SnapshotChunk, SnapshotRequest
from cilia.contracts.recovery import Checkpoint
from cilia.contracts.tables import Table
from cilia.runtime.concurrency.notify import Broadcast, Wakeup
from cilia.runtime.diagnostics.telemetry import TRACEPARENT
from cilia.runtime.errors import Unavailable
from cilia.table.changes import PendingChanges
from cilia.table.counters import SubscriberCounters
from cilia.table.shard import Change
from cilia.table.shards import MIN_PART_SHARDS, ResyncReason, SubscribedShards
from cilia.table.snapshot_requests import SnapshotRequests
from cilia.table.wire import encode

log = logging.getLogger(__name__)

K = TypeVar("K")
V = TypeVar("V")

EVENTS: Final = 65_536
"""Maximum number of queued messages. Further messages are dropped, and recovered by a resync."""
EVENTS_AT_ONCE: Final = 512
BYTES_AT_ONCE: Final = 128 << 10
"""Number of bytes to process before yielding to other tasks."""


class Every(Enum):
    """Subscribes to all shards of a table: ``TableSubscriber(bus, table, ALL)``."""

    ALL = auto()


ALL: Final = Every.ALL


class TableSubscriber(Generic[K, V]):
    """A local copy of the subscribed shards of a table. The supervisor must run ``run``."""

    def __init__(
        self,
        bus: Bus,
        table: Table[K, V],
        shards: Iterable[str] | Literal[Every.ALL] = (),
        *,
        name: str = "",
        assembly_seconds: float = 0.0,
        is_optional: bool = False,
        loads_in_parts: bool = False,
        random: Random | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create a subscriber.

        Args:
            shards: The shards to subscribe to initially.
            name: The name to which the publisher may address batches of deltas; empty if it does
                not track this subscriber's shards.
            assembly_seconds: See :meth:`changes`.
            is_optional: The cluster may have no publisher of this table. If a request has no
                responders, it is only retried after a beacon arrives.
            loads_in_parts: Load many new shards in parts, each after the reader has taken the
                previous one. This saves memory if the reader calls :meth:`release_rows`.
        """
        self._bus = bus
        self._name = name
        self._table = table
        self._is_optional = is_optional
        self._awaits_beacon = False
        self._clock = clock
        self._shards = SubscribedShards(table, every=shards is ALL, loads_in_parts=loads_in_parts)
        self._interest: set[str] = {"*"} if shards is ALL else set(shards)
        self._interest_changed = True
        self._subscriptions: dict[str, Subscription] = {}
        self._events: deque[tuple[Callable[[Msg], None], Msg]] = deque()
        self._wake = Wakeup()
        self._advanced = Broadcast()
        self.counters = SubscriberCounters()
        self.epoch = 0
        """The highest epoch of any received snapshot."""
        self._dropped = 0  # messages that were dropped before the last beacon
        self._requests = SnapshotRequests[K, V](random or Random(), self.counters)
        self._changes = PendingChanges[K, V](assembly_seconds, self.counters)
        self._decode_delta = msgspec.msgpack.Decoder(Delta[table.key, table.row]).decode  # type: ignore[name-defined]
        self._decode_batch = msgspec.msgpack.Decoder(DeltaBatch[table.key, table.row]).decode  # type: ignore[name-defined]
        self._decode_chunk = msgspec.msgpack.Decoder(SnapshotChunk[table.key, table.row]).decode  # type: ignore[name-defined]
        self._decode_rows = msgspec.msgpack.Decoder(tuple[tuple[table.key, table.row], ...]).decode  # type: ignore[name-defined]
        self._decode_beacon = msgspec.msgpack.Decoder(Beacon).decode

    # state for readers

    @property
    def complete(self) -> bool:
        """Whether all subscribed shards are loaded, so that a missing row may be pruned
        elsewhere.
        """
        return self._shards.complete and self._interest.difference(self._shards.shards) <= {"*"}

    @property
    def is_current(self) -> bool:
        """Whether all subscribed shards are loaded, and nothing suggests that a change was
        missed.
        """
        return self._bus.connected and self.complete and {*self._shards.stale().values()} <= {ResyncReason.UNPROVEN}

    def shard_complete(self, shard: str) -> bool:
        """Return True if a shard has been loaded."""
        return self._shards.sequence(shard) > 0

    def sequence(self, shard: str) -> int:
        """Return the sequence that a shard has reached, or 0 if it is not loaded."""
        return self._shards.sequence(shard)

    def rows(self, shard: str) -> Mapping[K, V]:
        """Return a live view of a shard's rows. The caller must not modify or keep it."""
        known = self._shards.shards.get(shard)
        return known.rows if known is not None else {}

    def caution(self, shard: str) -> int:
        """Return a sequence after which no change of a shard needs caution (``Delta.caution``)."""
        known = self._shards.shards.get(shard)
        return known.caution if known is not None else 0

    @property
    def shards(self) -> Iterable[str]:
        """The names of all tracked shards, including those that are not loaded yet."""
        return self._shards.shards.keys()

    async def wait_complete(self) -> None:
        """Wait until all subscribed shards are loaded. The caller must apply a timeout."""
        await self._advanced.wait_until(lambda: self.complete)

    async def wait_sequence(self, shard: str, sequence: int) -> None:
        """Wait until a shard has reached ``sequence``. The caller must apply a timeout."""
        await self._advanced.wait_until(lambda: self.sequence(shard) >= sequence)

    async def wait_until(self, holds: Callable[[], bool]) -> None:
        """Wait until ``holds`` returns True after an update. The caller must apply a timeout."""
        await self._advanced.wait_until(holds)

    async def changes(self) -> AsyncIterator[list[Change[K, V]]]:
        """Yield batches of changes, with one change per shard. Only one reader is supported.

        The shards that one transaction changed are yielded together. They are held back until the
        last of them has arrived, for at most ``assembly_seconds``.
        """
        while True:
            yield self._resume_loading(await self._changes.take())

    def has_unread(self, shard: str) -> bool:
        """Return True if a shard's rows include a change that :meth:`changes` has yet to yield."""
        return shard in self._changes

    def take_changes(self) -> list[Change[K, V]]:
        """Remove and return the batch that :meth:`changes` would yield next, without waiting."""
        return self._resume_loading(self._changes.take_now())

    def _resume_loading(self, taken: list[Change[K, V]]) -> list[Change[K, V]]:
        if len(taken) >= MIN_PART_SHARDS:
            self._wake.set()
        return taken

    # requests of readers

    def release_rows(self, change: Change[K, V], placeholder: V) -> None:
        """Replace the rows of a change that the reader has stored elsewhere. Their keys remain.

        No real row may equal ``placeholder``. A later snapshot reports these rows as changed.
        """
        if known := self._shards.shards.get(change.shard):
            known.rows.update(dict.fromkeys(filter(known.rows.__contains__, change.upserts), placeholder))

    def add_shard(self, shard: str) -> None:
        """Subscribe to a shard. It is complete once its snapshot has arrived."""
        self._interest.add(shard)
        self._interest_changed = True
        self._wake.set()

    def drop_shard(self, shard: str) -> None:
        """Unsubscribe from a shard. Its rows are reported as removed."""
        self._interest.discard(shard)
        self._interest_changed = True
        self._wake.set()

    # the loop, the only writer of the shards

    async def run(self) -> None:
        """Keep the shards up to date until cancelled."""
        self._bus.on_reconnect(self._on_reconnect)
        await self._bus.wait_connected()
        inbox = self._bus.new_inbox()
        subjects = self._bus.subjects
        fixed = [
            await self._bus.subscribe_inline(f"{inbox}.*", self._deliver(self._on_chunk)),
            await self._bus.subscribe_inline(subjects.beacon(self._table), self._deliver(self._on_beacon)),
        ]
        if self._name:
            subject = subjects.delta_batch(self._table, self._name)
            fixed.append(await self._bus.subscribe_inline(subject, self._deliver(self._on_delta_batch)))
        try:
            while True:
                if self._interest_changed:
                    self._interest_changed = False
                    await self._sync_subscriptions()
                self._process_events()
                await self._request_snapshots(inbox)
                if self._wake.is_set:
                    await asyncio.sleep(0)  # a busy table must not starve other tasks
                await self._wake.wait(self._seconds_to_next_request())
        finally:
            for subscription in (*fixed, *self._subscriptions.values()):
                await self._bus.unsubscribe(subscription)

    def _deliver(self, take: Callable[[Msg], None]) -> Callable[[Msg], None]:
        def deliver(message: Msg) -> None:
            if len(self._events) >= EVENTS:
                self.counters.dropped += 1
                return
            self._events.append((take, message))
            self._wake.set()

        return deliver

    def _on_reconnect(self) -> None:
        self._requests.fail_all(self._clock())
        self._shards.suspect_loss()
        self._wake.set()

    async def _sync_subscriptions(self) -> None:
        deliver = self._deliver(self._on_delta)
        for shard in self._interest - self._subscriptions.keys():
            subject = self._bus.subjects.delta(self._table, shard)
            self._subscriptions[shard] = await self._bus.subscribe_inline(subject, deliver)
            if shard != "*":
                self._shards.add(shard)
        for shard in self._subscriptions.keys() - self._interest:
            await self._bus.unsubscribe(self._subscriptions.pop(shard))
            gone = self._shards.drop(shard)
            self._changes.put([gone] if gone is not None else [])

    def _process_events(self) -> None:
        size = 0
        for _ in range(min(len(self._events), EVENTS_AT_ONCE)):
            take, message = self._events.popleft()
            try:
                take(message)
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                log.warning("ignoring an invalid message on NATS subject %s: %s", message.subject, error)
            if (size := size + len(message.data)) >= BYTES_AT_ONCE:
                break
        if self._events:
            self._wake.set()
        self._advanced.notify()

    def _on_delta(self, message: Msg) -> None:
        self.counters.deltas += 1
        delta = self._decode_delta(message.data)
        if delta.together:
            self._changes.expect_others(delta.sequence)
        self._changes.put(self._shards.feed_delta(_last_token(message), delta, _traceparent(message)))

    def _on_delta_batch(self, message: Msg) -> None:
        traceparent = _traceparent(message)
        for shard, delta in self._decode_batch(message.data).deltas:
            self.counters.deltas += 1
            self._changes.put(self._shards.feed_delta(shard, delta, traceparent))

    def _on_beacon(self, message: Msg) -> None:
        beacon = self._decode_beacon(message.data)
        if beacon.start and self._bus.on_checkpoint:
            self._bus.on_checkpoint(Checkpoint(beacon.changed, beacon.start))
        self._awaits_beacon = False
        dropped = self.counters.dropped + self._bus.counters.slow_consumer_drops
        if dropped != self._dropped:
            self._dropped = dropped
            self._shards.suspect_loss()
        self._changes.reach(beacon.sequence)
        self._shards.feed_beacon(beacon)

    def _on_chunk(self, message: Msg) -> None:
        name, now = _last_token(message), self._clock()
        if not message.data:  # NATS reports that there are no responders
            self._awaits_beacon = self._is_optional
            self._requests.fail(name, now)
            return
        chunk = self._decode_chunk(message.data)
        if chunk.packed:
            chunk = msgspec.structs.replace(chunk, upserts=self._decode_rows(zlib.decompress(chunk.packed)))
        taken = self._requests.take(name, chunk, now)
        if taken is not None:
            shard, snapshot = taken
            self.epoch = max(self.epoch, abs(snapshot.epoch))
            self._changes.put(changes := self._shards.feed_snapshot(shard, snapshot))
            reason = self._shards.stale().get(shard, ResyncReason.UNPROVEN)
            is_part = self._shards.loads_in_parts and reason is ResyncReason.NEW and any(each.full for each in changes)
            if is_part or reason is ResyncReason.UNPROVEN:
                self._requests.settle(shard)
            else:
                self._requests.note_useless(shard, now)

    @property
    def _may_request(self) -> bool:
        awaits_reader = self._shards.loads_in_parts and self._changes.count >= MIN_PART_SHARDS
        return self._bus.connected and not (self._awaits_beacon or awaits_reader)

    async def _request_snapshots(self, inbox: str) -> None:
        if not self._may_request:
            return
        for name, shard in self._requests.begin(self._shards.stale(), self._clock()):
            subject = self._bus.subjects.snapshot(self._table, shard)
            try:
                await self._bus.publish(subject, encode(self._request(shard)), reply=f"{inbox}.{name}")
                self.counters.requests += 1
            except Unavailable as error:
                log.debug("failed to request %s, will retry: %s", subject, error)

    def _request(self, shard: str) -> SnapshotRequest:
        return self._shards.request(shard)

    def _seconds_to_next_request(self) -> float | None:
        at = self._requests.next_time() if self._may_request else None
        return None if at is None else max(0.001, at - self._clock())


def _last_token(message: Msg) -> str:
    return str(message.subject.rpartition(".")[2])


def _traceparent(message: Msg) -> str:
    return str((message.headers or {}).get(TRACEPARENT, ""))

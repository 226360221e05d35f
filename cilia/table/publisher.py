"""Publishes a table's updates (deltas) and heartbeats (beacons) while this replica is the leader.

A delta is sent immediately unless an earlier batch of deltas is still being sent. Otherwise,
changes accumulate for the next batch. Every replica serves snapshots (cilia.table.snapshot_server).
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Generic, TypeVar

from msgspec.structs import replace
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.distribution import Beacon
from cilia.contracts.tables import Table
from cilia.runtime.concurrency.notify import Broadcast, Wakeup
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.diagnostics.telemetry import TRACEPARENT
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop
from cilia.table.batches import Packed, SubscribersOf, pack
from cilia.table.beacons import BEACON_GAP_SECONDS, BeaconSchedule
from cilia.table.changelog import LOG_LIMIT, Changelog
from cilia.table.counters import PublisherCounters
from cilia.table.gate import Gate
from cilia.table.reload import Reload
from cilia.table.snapshot_server import SnapshotServer
from cilia.table.wire import Packed as PackedRows
from cilia.table.wire import encode

log = logging.getLogger(__name__)

K = TypeVar("K")
V = TypeVar("V")


class TablePublisher(Generic[K, V]):
    """The publisher of one table.

    The component's etcd watch loop calls ``reset`` and ``commit``, and its leader election calls
    ``lead`` and ``follow``. The supervisor must run ``loops``.
    """

    def __init__(
        self,
        bus: Bus,
        table: Table[K, V],
        *,
        computed: Mapping[str, Mapping[K, V]] | None = None,
        turn: AbstractAsyncContextManager[object] | None = None,
        subscribers_of: SubscribersOf | None = None,
        delay_seconds: float = 0.0,
        log_limit: int = LOG_LIMIT,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create a publisher.

        Args:
            computed: See :class:`Changelog`.
            turn: A lock that is held while computed rows are read. A task that changes the rows
                must hold it until it has committed them.
            subscribers_of: Returns a shard's known subscribers, to which deltas may be addressed.
            delay_seconds: Delay before changes are sent, so that more urgent tables go first.
        """
        self._bus = bus
        self._table = table
        self._subscribers_of = subscribers_of
        self._delay_seconds = delay_seconds
        self._clock = clock
        self.changelog = Changelog(table, computed=computed, log_limit=log_limit)
        self.counters = PublisherCounters()
        self._sending = False
        self._pending = Wakeup()
        self.advanced = Broadcast()
        self._beacon_due = Wakeup()
        self._beacons = BeaconSchedule()
        self._sending = False
        self._sent = 0  # every delta up to it has been published
        self._snapshots = SnapshotServer(bus, self.changelog, self.advanced, self.counters, turn=turn or nullcontext())
        self._snapshots.on_request = self._record_activity  # a beacon may spare other subscribers their requests
        bus.on_reconnect(self._schedule_beacon)

    def reset(self, rows: Mapping[K, V] | Reload[K, V], sequence: int, epoch: int) -> None:
        """Replace the table with its state at ``sequence``; see :meth:`Changelog.reset`."""
        before = self.changelog.epoch, self.changelog.heads.start
        self.changelog.reset(rows, sequence, epoch)
        if (self.changelog.epoch, self.changelog.heads.start) != before:
            self._beacons.vouch_from(self.changelog.sequence)
        self._notify()
        self._schedule_beacon()

    def commit(
        self,
        sequence: int,
        upserts: Mapping[K, V],
        removes: Iterable[K] = (),
        *,
        packed: Mapping[str, PackedRows[tuple[K, V | None]]] | None = None,
        traceparent: str = "",
        together: bool = False,
        announce: bool = False,
    ) -> None:
        """Apply the changes of ``sequence``; see :meth:`Changelog.commit`.

        With ``announce``, a beacon is sent immediately, so that subscribers of unchanged shards
        also advance to ``sequence``.
        """
        is_new = sequence > self.changelog.sequence
        self.changelog.commit(sequence, upserts, removes, packed=packed, traceparent=traceparent, together=together)
        self._notify()
        if is_new:
            self._record_activity()
        if announce and not self.changelog.has_pending:
            self._beacon_due.set()

    def _record_activity(self) -> None:
        if self._beacons.note_activity() and not self.changelog.has_pending:  # else a beacon follows the batch
            self._beacon_due.set()

    def _schedule_beacon(self) -> None:
        self._beacons.note_activity()
        self._beacon_due.set()

    def _notify(self) -> None:
        if self.changelog.has_pending:
            self._pending.set()
        self.advanced.notify()

    def lead(self) -> None:
        """Start publishing, and resend recent changes in case the previous leader did not."""
        if not self.changelog.leading:
            self._beacons.vouch_from(self.changelog.lead(self._beacon_window()))
            self._notify()
            self._schedule_beacon()

    def follow(self) -> None:
        """Leave publishing to another replica."""
        self.changelog.follow()

    def guard(self, gate: Gate) -> None:
        """Let ``gate`` decide which snapshot requests are served."""
        self._snapshots.gate = gate

    def defer_if(self, defers: Callable[[Msg], bool]) -> None:
        """Keep some requests until :meth:`retry_deferred`. The test runs under ``turn``."""
        self._snapshots.defers = defers

    def retry_deferred(self) -> None:
        """Try again to serve the deferred snapshot requests."""
        self._snapshots.retry_withheld()

    def on_behind(self, listener: Callable[[], None]) -> None:
        """Call ``listener`` when a subscriber requests a sequence that this replica lacks."""
        self._snapshots.on_behind = listener

    @property
    def name(self) -> str:
        """The table's name."""
        return self._table.name

    def loops(self) -> dict[str, Loop]:
        """Return the loops to supervise, named after the table."""
        name = self._table.name
        return {
            f"{name}.snapshots": self._snapshots.serve,
            f"{name}.deltas": self.publish,
            f"{name}.beacon": self.beacon,
        }

    async def publish(self) -> None:
        """Publish pending deltas while leading, until cancelled."""
        while True:
            await self._pending.wait()
            if self._delay_seconds:
                await asyncio.sleep(self._delay_seconds)
            await self._bus.wait_connected()
            self._sending = True  # a beacon must not announce deltas that are still being sent
            try:
                await self._publish_batch()
            except Unavailable as error:  # subscribers detect the loss from the beacon
                self.counters.failures += 1
                self._beacons.vouch_from(self.changelog.sequence)
                self._schedule_beacon()
                log.warning(
                    "failed to publish updates of table %s, subscribers will resync: %s", self._table.name, error
                )
            finally:
                self._sending = False

    async def _publish_batch(self) -> None:
        sequence = self.changelog.sequence
        time_slice, outgoing = TimeSlice(), self.changelog.take_pending()
        packed = pack(outgoing, self._subscribers_of) if self._subscribers_of else Packed((), outgoing)
        for batch in packed.batches:
            subject = self._bus.subjects.delta_batch(self._table, batch.subscriber)
            await self._bus.publish(subject, batch.payload, headers=_trace_headers(batch.traceparent))
            await time_slice.maybe_yield()
        for each in packed.deltas:
            subject = self._bus.subjects.delta(self._table, each.shard)
            for payload in each.encode():
                await self._bus.publish(subject, payload, headers=_trace_headers(each.traceparent))
            await time_slice.maybe_yield()
        self._sent = sequence
        if any(each.delta.together for each in packed.deltas):
            await self._send_beacon(self._beacon_window())
        if outgoing:
            await self._bus.flush()
            self.counters.deltas += len(outgoing)
            self.counters.delta_batches += len(packed.batches)
            self.counters.batches += 1
            self._beacon_due.set()

    async def beacon(self) -> None:
        """Publish beacons periodically and after batches while leading, until cancelled."""
        while True:
            asked_for = await self._beacon_due.wait(self._beacons.seconds_left(self._clock()))
            now, changelog = self._clock(), self.changelog
            since = self._beacons.last
            if self._beacons.is_regular(now, asked_for=asked_for):
                since = self._beacons.begin_interval(now, changelog.sequence, changelog.heads.start)
            if changelog.leading and changelog.sequence and self._bus.connected and not self._sending:
                await self._send_beacon(since)
            await asyncio.sleep(self._beacon_gap())

    def _beacon_gap(self) -> float:
        return BEACON_GAP_SECONDS

    async def _send_beacon(self, since: int) -> None:
        beacon = self._next_beacon(since)
        if beacon is None:
            return
        if gate := self._snapshots.gate:
            changed, start = gate.checkpoint()
            beacon = replace(beacon, start=start, changed=changed)
        payload = encode(beacon)
        try:
            await self._bus.publish(self._bus.subjects.beacon(self._table), payload)
            self.counters.beacons += 1
            self.counters.beacon_bytes += len(payload)
        except Unavailable as error:  # the next periodic beacon replaces it
            self.counters.failures += 1
            log.debug("failed to publish the heartbeat of table %s, will retry: %s", self._table.name, error)

    def _next_beacon(self, since: int) -> Beacon | None:
        """Return a beacon that covers the changes after ``since``, within the size limit.

        If too many shards changed, it covers only the changes since the previous beacon. If those
        are still too many, it lists no shards, and is None until their deltas have been sent.
        """
        schedule, changelog = self._beacons, self.changelog
        max_shards = schedule.room(self._clock())
        named = changelog.beacon(since, max_shards) or changelog.beacon(schedule.last, max_shards)
        if named is not None:
            schedule.note(named.sequence, len(named.heads or ()))
            return named
        if not (self._sending or changelog.has_pending):
            self._sent = changelog.sequence
        before = schedule.last
        if self._sent <= before:
            return None
        schedule.note(self._sent, 0)
        return Beacon(changelog.epoch, before, schedule.last, None)

    def _beacon_window(self) -> int:
        return self._beacons.window(self.changelog.heads.start)


def _trace_headers(traceparent: str) -> dict[str, str] | None:
    return {TRACEPARENT: traceparent} if traceparent else None

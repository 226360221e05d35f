"""Reads flow events from the BPF ring buffers, and passes them to subscribed clients and to
consumers inside the agent, such as metrics.

Raw events are moved in batches into a queue of limited size. They are decoded only if there is a
consumer. Decoding gets only a fraction of the event loop's time, so that policy updates take
priority. When the queue is full, events are dropped and counted.

DNS events have a separate ring buffer, which is read at the same times, and they are the first to
be dropped. HTTP flows arrive already decoded, in a separate queue.
"""

import asyncio
import itertools
import logging
import select
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from struct import Struct
from typing import Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from cilia.abi.structs import EVENT, Event
from cilia.bus import Bus
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.flow_events import Flow, FlowBatch, FlowVerdict
from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.clock import UnixClock
from cilia.kernel.datapath.ring import DrainResult
from cilia.runtime.concurrency.notify import Broadcast, Signal, Wakeup, finishes_within
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.diagnostics.recent import LastEvent
from cilia.runtime.errors import TooLarge, Unavailable
from services.agent.core.flows.dns_messages import UnansweredLookups, read_messages
from services.agent.core.flows.dns_names import DnsCacheReader, DnsNames
from services.agent.core.flows.namer import EventNamer
from services.agent.core.flows.naming import NameResolver
from services.agent.core.flows.observers import Observers

log = logging.getLogger(__name__)

DRAIN_BATCH: Final = 256
"""Maximum events read at a time. Other tasks run between reads."""
QUEUE_EVENTS: Final = 32768
"""Maximum number of queued events, about 3.4 MB."""
DNS_QUEUE_EVENTS: Final = QUEUE_EVENTS // 4
"""Queue length at which DNS events are dropped. They use at most 5.2 MB."""
HTTP_QUEUE_FLOWS: Final = 8192
"""Maximum number of queued HTTP flows. The second half is reserved for denials and audits."""
PUBLISH_SECONDS: Final = 0.2
"""Interval for polling the ring buffer while flows are observed or aggregated."""
IDLE_SECONDS: Final = 0.5
"""Polling interval while events are only counted."""
ASLEEP_SECONDS: Final = 30.0
"""Longest wait for a first event, in case its wake-up was lost."""
BACKLOG_BYTES: Final = 1 << 15
"""Backlog of a ring that is drained without waiting for the next poll."""
_TIME: Final = Struct("=Q")
_EMPTY_DRAIN: Final = DrainResult(memoryview(b""), 0, 0, 0, 0)

FlowSignal = Signal[Sequence[Event], Sequence[Flow]]
"""Emits flows, each with its event. Similar flows share an event, so only the flow has the
right time, ports, TCP flags and length.
"""
RequestSink = Callable[[Event, Flow, int], None]
"""Receiver of HTTP requests and TLS connections: an event from the client to the server, its flow
with ``http``, and the number of requests that the flow stands for. Responses are left out.
"""


class Ring(Protocol):
    """A ring buffer of events (cilia.kernel.datapath.ring)."""

    record_size: int
    size_bytes: int

    @property
    def pending_bytes(self) -> int:
        """Total size of the unread records."""
        ...

    def fileno(self) -> int:
        """Return a descriptor that signals the first event, and each large backlog."""
        ...

    def drain(self) -> DrainResult:
        """Take records, at most DRAIN."""
        ...


class Unreported(NamedTuple):
    """Counts of the events that the BPF programs did not report, since their map was created."""

    lost: Callable[[], int]
    """Returns the number of events lost because the ring buffer was full."""
    limited: Callable[[], int]
    """Returns the number of events suppressed by a rate limit."""


class DnsSource(NamedTuple):
    """The ring of DNS events, and the pods' DNS caches."""

    ring: Ring
    learnt: DnsCacheReader
    unreported: Unreported


@dataclass(slots=True)
class FlowCounters:
    """Counters of the events read and the flows published."""

    events: int = counter("events read from the BPF ring buffer")
    published: int = counter("flows sent to clients such as 'cilia observe'")
    published_bytes: int = counter("bytes of flows sent to clients such as 'cilia observe'")


class EventReader:
    """The only consumer of the event ring buffer. The supervisor runs ``run``.

    Args:
        unreported: Counts of the events that never entered the ring buffer.
        share: Fraction of the event loop's time used to process a backlog of events.
        publishes_all: Send every flow on ``flow.<node>``, without an observer's request.
    """

    def __init__(
        self,
        ring: Ring,
        bus: Bus,
        node: NodeName,
        names: NameResolver,
        unreported: Unreported,
        *,
        share: float,
        publishes_all: bool = False,
        dns: DnsSource | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._ring = ring
        self._dns = dns
        self._rings = (ring, dns.ring) if dns else (ring,)
        self._wakeup = Wakeup()
        self._next_drain: asyncio.Handle | None = None
        self.on_events: Callable[[], None] = lambda: None
        """Called for each batch of events, even if flows have no consumer."""
        self._bus = bus
        self._node = node
        self._namer = EventNamer(node, names, clock)
        self._sequences = itertools.count(1)
        self._unreported = unreported
        self._share = share
        self._publishes_all = publishes_all
        self._reported = (unreported.lost(), unreported.limited()) if publishes_all else (0, 0)
        self.sinks = FlowSignal()
        self.observers = Observers(bus, node, self._count_omitted, clock)
        self.observers.on_new_stream = self._wakeup.set
        self._queue: deque[tuple[bytes, bytes]] = deque()
        """Packed events, each batch with the DNS events that were drained with it."""
        self._clock = clock
        self._handed_on = Broadcast()
        self.unanswered = UnansweredLookups()
        self.counters = FlowCounters()
        self.dropped = 0
        """Number of events dropped because the queue was full."""
        self._omitted, self._last_omission = self._count_omitted(), LastEvent(clock)
        self.dropped_dns = self.dropped_http = 0
        self._http: deque[tuple[Event, Flow]] = deque()
        self.unreported_http = (0, 0)
        """Numbers of HTTP flows that were lost and rate-limited before they reached this reader."""
        self.wait_for_http: Callable[[], Awaitable[None]] | None = None
        """Waits until the latest requests have been added."""
        if dns:
            self.observers.unshown_with_layer7 = partial(self._count_omitted_with_l7, dns.unreported)

    async def run(self) -> None:
        """Read events and deliver flows until cancelled.

        The loop polls while there are events or observers, because a wake-up costs more than a
        packet. Otherwise it sleeps until the BPF programs report an event.
        """
        loop = asyncio.get_running_loop()
        with select.epoll() as signals:  # edge-triggered, so that events can wait for the next poll
            for descriptor in {ring.fileno() for ring in self._rings}:
                signals.register(descriptor, select.EPOLLIN | select.EPOLLET)
            loop.add_reader(signals.fileno(), self._on_signal, signals)
            try:
                while True:
                    events = self.counters.events
                    await asyncio.sleep(PUBLISH_SECONDS if self.has_consumers else IDLE_SECONDS)
                    await self._poll()
                    if events == self.counters.events and not self.observers.streams():
                        await self._wakeup.wait(ASLEEP_SECONDS)
            finally:
                loop.remove_reader(signals.fileno())
                if self._next_drain:
                    self._next_drain.cancel()

    def _on_signal(self, signals: select.epoll) -> None:
        signals.poll(0, len(self._rings))
        self._wakeup.set()
        if not self._next_drain:
            self._drain_backlog()

    def _drain_backlog(self) -> None:
        has_drained = any(ring.pending_bytes >= BACKLOG_BYTES for ring in self._rings) and self.drain()
        self._next_drain = asyncio.get_running_loop().call_soon(self._drain_backlog) if has_drained else None

    async def _poll(self) -> None:
        for _ in range(self._ring.size_bytes // (DRAIN_BATCH * self._ring.record_size)):
            if self.drain() < DRAIN_BATCH:
                break
            await asyncio.sleep(0)
        await self.deliver_flows()
        self._handed_on.notify()
        self._check_omissions()

    def _check_omissions(self) -> None:
        if (omitted := self._count_omitted()) != self._omitted:
            self._omitted = omitted
            self._last_omission.record()

    async def catch_up(self) -> None:
        """Wait until all events so far are delivered, with a short timeout in case of a flood."""
        if self.wait_for_http:
            await self.wait_for_http()
        if self.drain():
            self._wakeup.set()
        await finishes_within(2 * PUBLISH_SECONDS, self._handed_on.wait_until(lambda: not (self._queue or self._http)))

    @property
    def has_consumers(self) -> bool:
        """Whether flows have any consumer."""
        return bool(self._publishes_all or self.sinks or self.observers.streams())

    def drain(self) -> int:
        """Take at most DRAIN events from each ring; return the larger of the two numbers."""
        drained, dns = self._ring.drain(), self._dns.ring.drain() if self._dns else _EMPTY_DRAIN
        self.counters.events += drained.taken + dns.taken
        if drained.taken:
            self.on_events()
        count, waiting = max(drained.taken, dns.taken), len(self._queue) * DRAIN_BATCH
        if count and self.has_consumers:
            if waiting >= DNS_QUEUE_EVENTS:
                self.dropped_dns, dns = self.dropped_dns + dns.taken, _EMPTY_DRAIN
            if waiting >= QUEUE_EVENTS:
                self.dropped += drained.taken
            elif drained.taken or dns.taken:
                self._queue.append((bytes(drained.records), bytes(dns.records)))
        return count

    def add_http(self, flows: Sequence[tuple[Event, Flow]]) -> None:
        """Queue named HTTP flows. They get their sequence numbers when they are handed on."""
        self._wakeup.set()
        for event, flow in flows:
            limit = HTTP_QUEUE_FLOWS // 2 if flow.verdict is FlowVerdict.FORWARDED else HTTP_QUEUE_FLOWS
            if len(self._http) < limit:
                self._http.append((event, flow))
            else:
                self.dropped_http += 1

    async def deliver_flows(self) -> None:
        """Convert the queued events into flows, and deliver them to sinks and observers."""
        dns_names, covered = None, 0
        while self._queue or self._http:
            began = time.thread_time()  # CPU time, which excludes waiting for lookups
            events, flows = list[Event](), list[Flow]()
            if self._queue:
                if not covered:  # DNS caches must be read after the events that they name
                    dns_names, covered = self._dns and DnsNames(self._dns.learnt), len(self._queue)
                covered -= 1
                clock = UnixClock.now()
                events, flows = await self._decode(*self._queue[0], clock)
                if dns_names:
                    dns_names.add(events, flows, clock)
                self._queue.popleft()
            if self._http:
                events, flows = self._merge_http(events, flows)
            self.sinks.emit(events, flows)
            if self._publishes_all:
                await self._publish_all([flow for flow in flows if not flow.is_layer7])
            await run_sliced(self.observers.offer(flows))
            await self._send_batches()
            rest = (time.thread_time() - began) * (1 / self._share - 1)
            await asyncio.sleep(rest if self._queue or self._http else 0)
        await run_sliced(self.observers.offer(()))
        await self._send_batches()

    def _merge_http(self, events: list[Event], flows: list[Flow]) -> tuple[list[Event], list[Flow]]:
        """Add waiting HTTP flows to a batch, and number all flows in the order of their times."""
        added = [self._http.popleft() for _ in range(min(DRAIN_BATCH, len(self._http)))]
        sequences = [*(flow.sequence for flow in flows), *itertools.islice(self._sequences, len(added))]
        merged = sorted((*zip(events, flows, strict=True), *added), key=lambda pair: pair[1].time_ns)
        numbered = zip(merged, sequences, strict=True)
        return [event for event, _ in merged], [replace(flow, sequence=sequence) for (_, flow), sequence in numbered]

    async def name(self, events: Sequence[Event]) -> list[Flow]:
        """Convert events into flows without assigning sequence numbers or storing them."""
        clock = UnixClock.now()
        events, flows = await self._namer.name(b"".join(map(Event.pack, events)), itertools.repeat(0), clock)
        if self._dns:
            DnsNames(self._dns.learnt).add(events, flows, clock)
        return flows

    async def _decode(self, packed: bytes, packed_dns: bytes, clock: UnixClock) -> tuple[list[Event], list[Flow]]:
        """Return the events of both rings in the order of their times, and their flows."""
        if not packed_dns:
            return await self._namer.name(packed, self._sequences, clock)
        plain = ((packed[at : at + EVENT.size], None) for at in range(0, len(packed), EVENT.size))
        messages = read_messages(packed_dns)
        unreported = self._dns.unreported.lost() + self._dns.unreported.limited() if self._dns else 0
        self.unanswered.add((each.event for each in messages), self.dropped_dns + unreported)
        merged = [*plain, *((each.event.pack(), each) for each in messages)]
        merged.sort(key=lambda pair: _TIME.unpack_from(pair[0]))
        events, flows = await self._namer.name(b"".join(event for event, _ in merged), self._sequences, clock)
        named = zip(merged, flows, strict=True)
        return events, [message.to_flow(flow) if message else flow for (_, message), flow in named]

    def _count_omitted(self) -> tuple[int, int]:
        return self.dropped + self._unreported.lost(), self._unreported.limited()

    def _count_omitted_with_l7(self, dns: Unreported) -> tuple[int, int]:
        lost, limited = self._count_omitted()
        lost += self.dropped_dns + dns.lost() + self.dropped_http + self.unreported_http[0]
        return lost, limited + dns.limited() + self.unreported_http[1]

    def status(self) -> LoopStatus:
        """Return how many events were not shown, and why."""
        counts = {
            "over the pod or node rate limit": self._unreported.limited(),
            "lost in the full ring buffer": self._unreported.lost(),
            "lost in the agent's full queue": self.dropped,
        }
        why = ", ".join(f"{count} {reason}" for reason, count in counts.items() if count)
        waiting = len(self._queue) * DRAIN_BATCH
        self._check_omissions()
        return LoopStatus(LoopName.FLOWS, 0, waiting, sum(counts.values()), why, not self._last_omission.is_recent)

    async def _publish_all(self, flows: Sequence[Flow]) -> None:
        """Send flows as uncompressed JSON, with the events not shown since the last such batch."""
        if not flows or not self._bus.connected:
            return
        lost, limited = unshown = self._count_omitted()
        batch = FlowBatch(self._node, tuple(flows), lost - self._reported[0], limited - self._reported[1])
        payload = msgspec.json.encode(batch)
        try:
            await self._bus.publish(self._bus.subjects.flow(node=self._node), payload)
        except (TooLarge, Unavailable) as error:
            log.debug("failed to publish flows, dropping them: %s", error)
            return
        self._reported = unshown
        self.counters.published += len(flows)
        self.counters.published_bytes += len(payload)

    async def _send_batches(self) -> None:
        for stream, batch in self.observers.take_batches(expects_more=bool(self._queue)):
            payload = self.observers.encode(stream, batch)
            if (take := self.observers.local.get(stream)) is not None:
                take(payload)
                continue
            if not self._bus.connected:
                continue  # a later batch's offset reveals the loss
            try:
                await self._bus.publish(self._bus.subjects.flow(stream, self._node), payload)
                self.counters.published += len(batch.flows)
                self.counters.published_bytes += len(payload)
            except (TooLarge, Unavailable) as error:
                log.debug("failed to publish flows, dropping them: %s", error)

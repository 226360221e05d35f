"""Scans the conntrack table periodically, and reports each connection's traffic to subscribers.

Scans run only while a client is subscribed, and their CPU time is limited. Reporting periods are
aligned to the wall clock, so all subscribers can share one scan. A client that sums complete
periods counts each connection's traffic once.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from cilia.abi.codec import Buffer
from cilia.abi.enums import EventKind, Hook
from cilia.abi.structs import CT4_KEY, Ct4Key, Ct6Key, CtEntry, Event
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, Totals
from cilia.contracts.protocols import ICMP_ANSWERS
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP, ktime_ns
from cilia.kernel.datapath.errors import MapError
from services.agent.core.conntrack.gc import BATCH_SIZE, is_health_probe, is_host_nat_entry
from services.agent.core.conntrack.pairs import client_of, end_of, hop_bits_of
from services.agent.core.flows.observers import Observers
from services.agent.core.flows.records.meter import Backlog, TrafficMeter, TrafficReading
from services.agent.core.flows.stream import Stream

log = logging.getLogger(__name__)

CPU_FRACTION: Final = 0.1
"""Maximum fraction of a CPU used for scans and records. Periods stretch to stay within it."""
SCAN_SECONDS: Final = 5.0
"""Maximum interval between scans. A closed connection stays only ``timeouts.closing_seconds``."""
EARLY_SECONDS: Final = 0.05
"""Time by which a period may end early; timers and clocks differ a little."""
NameEvents = Callable[[Sequence[Event]], Awaitable[list[Flow]]]


class RecordExporter:
    """Produces the connection records of all streams. The supervisor runs ``run``.

    Args:
        batches: Returns the packed conntrack keys and entries.
        clock_ticks: Reads the coarse clock of the BPF programs.
    """

    def __init__(
        self,
        observers: Observers,
        name: NameEvents,
        *,
        batches: Callable[[], Iterable[tuple[Buffer, Buffer]]],
        clock_ticks: Callable[[], int],
    ) -> None:
        self._observers = observers
        self._name = name
        self._batches = batches
        self._clock_ticks = clock_ticks
        self._backlogs: dict[Stream, Backlog] = {}
        self._rested = 0.0

    async def run(self) -> None:
        """Export until cancelled. While no stream wants records, it sleeps and keeps no state."""
        while True:
            await self._observers.wants_records.wait()
            await self._export()

    async def _export(self) -> None:
        loop, meter = asyncio.get_running_loop(), None
        while backlogs := self._sync_backlogs():
            if meter is None:
                meter = TrafficMeter(backlogs[0].began)
            self._rested, began, unix = time.thread_time(), loop.time(), time.time()
            await self._scan(meter)
            for stream, backlog in self._backlogs.items():
                if is_due := backlog.due <= began + EARLY_SECONDS:
                    backlog.due = began + EARLY_SECONDS + backlog.period - (unix + EARLY_SECONDS) % backlog.period
                await self._send(stream, backlog.take(everything=is_due))
            due = min(began + SCAN_SECONDS, *(backlog.due for backlog in backlogs))
            await self._observers.wants_records.wait(max(due - loop.time(), 0))

    def _sync_backlogs(self) -> list[Backlog]:
        """Keep a backlog for each stream that wants records; return them, the oldest first."""
        now, ticks = time.monotonic(), self._clock_ticks()
        self._backlogs = {
            stream: self._backlogs.get(stream)
            or Backlog(seconds, ticks - round((now - stream.began + EARLY_SECONDS) * TICKS_PER_SECOND))
            for stream in self._observers.streams().values()
            if (seconds := stream.wanted.records_seconds) > 0
        }
        return [*self._backlogs.values()]

    async def _scan(self, meter: TrafficMeter) -> None:
        try:
            for scanned in meter.scan(self._batches(), self._clock_ticks()):
                lost, meter.lost = meter.lost, 0
                readings = [each for each in scanned if _is_exported(CtEntry.unpack(each.entry))]
                for stream, backlog in self._backlogs.items():
                    stream.count_skipped(lost)
                    backlog.add(readings)
                    if backlog.is_full:
                        await self._send(stream, backlog.take(everything=True))
                await self._throttle_cpu()
        except MapError as error:
            log.warning("failed to scan the conntrack table for per-connection traffic counts: %s", error)
        for backlog in self._backlogs.values():
            backlog.is_new = False

    async def _send(self, stream: Stream, readings: list[TrafficReading]) -> None:
        for first in range(0, len(readings), BATCH_SIZE):
            stream.offer(await name_records(readings[first : first + BATCH_SIZE], self._name, self._clock_ticks()))
            await self._throttle_cpu()

    async def _throttle_cpu(self) -> None:
        await asyncio.sleep((time.thread_time() - self._rested) * (1 / CPU_FRACTION - 1))
        self._rested = time.thread_time()


def _is_exported(entry: CtEntry) -> bool:
    return not (is_health_probe(entry) or is_host_nat_entry(entry))


# Adds pod and policy names to a connection's traffic report. They are the names that a flow event
# for the connection's last packet would show.


async def name_records(readings: Sequence[TrafficReading], name: NameEvents, now_ticks: int) -> list[Flow]:
    """Return the records of readings, with the pods that had the addresses at the last packet."""
    entries = [CtEntry.unpack(reading.entry) for reading in readings]
    flows = await name(
        [_event_of(reading.key, entry, now_ticks) for reading, entry in zip(readings, entries, strict=True)]
    )
    return [*map(_record_of, flows, readings, entries)]


def _event_of(packed_key: bytes, entry: CtEntry, now_ticks: int) -> Event:
    idle_ticks = (now_ticks - entry.last_seen) % TICKS_WRAP
    key = Ct4Key.unpack(packed_key) if len(packed_key) == CT4_KEY.size else Ct6Key.unpack(packed_key)
    first, second = entry.initiator, 1 - entry.initiator
    return Event(
        time_ns=ktime_ns() - idle_ticks * 1_000_000_000 // TICKS_PER_SECOND,
        kind=EventKind.TRACE,
        reason=0,
        direction=0,
        audited=0,
        family=4 if isinstance(key, Ct4Key) else 6,
        protocol=key.protocol,
        tcp_flags=entry.side[0].tcp_flags | entry.side[1].tcp_flags,
        hook=Hook.TO_POD,  # a hook at which ends are known by their addresses
        length=0,
        ifindex=0,
        identity=(entry.identity[first], entry.identity[second]),
        endpoint=(0, 0),
        port=(0 if key.protocol in ICMP_ANSWERS else key.port[first], key.port[second]),
        cookie=0,
        source=client_of(key, entry),
        destination=end_of(key, second)[0],
        is_reply=0,
        icmp_error=0,
        frontend_port=entry.twin.port,
        frontend=entry.twin.address if entry.twin.port else bytes(16),
        egress_cookie=0,
        match=bytes(2),
        next_hop=hop_bits_of(entry),
        icmp_code=0,
    )


def _record_of(flow: Flow, reading: TrafficReading, entry: CtEntry) -> Flow:
    forth, back = entry.side[entry.initiator], entry.side[1 - entry.initiator]
    ticks = entry.started and (entry.last_seen - entry.started) % TICKS_WRAP
    duration_ms = ticks * 1000 // TICKS_PER_SECOND
    return replace(
        flow,
        time_ns=time.time_ns(),
        kind=FlowKind.RECORD,
        direction=Direction.INGRESS if entry.policy_slot[1 - entry.initiator] else Direction.EGRESS,
        bytes=reading.sent_bytes,
        hook="",
        totals=Totals(forth.packets, forth.bytes_, back.packets, back.bytes_, duration_ms, reading.has_ended),
    )

"""Scans the conntrack table periodically, and reports each connection's traffic to subscribers.

Scans run only while a client is subscribed, and their CPU time is limited. Reporting periods are
aligned to the wall clock, so all subscribers can share one scan. A client that sums complete
periods counts each connection's traffic once.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable
from typing import Final

from cilia.abi.codec import Buffer
from cilia.abi.structs import CtEntry
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from cilia.kernel.datapath.errors import MapError
from services.agent.core.conntrack.gc import BATCH_SIZE, is_health_probe, is_host_nat_entry
from services.agent.core.flows.observers import Observers
from services.agent.core.flows.records.backlog import Backlog
from services.agent.core.flows.records.meter import TrafficMeter, TrafficReading
from services.agent.core.flows.records.naming import NameEvents, name_records
from services.agent.core.flows.stream import Stream

log = logging.getLogger(__name__)

CPU_FRACTION: Final = 0.1
"""Maximum fraction of a CPU used for scans and records. Periods stretch to stay within it."""
SCAN_SECONDS: Final = 5.0
"""Maximum interval between scans. A closed connection stays only ``timeouts.closing_seconds``."""
EARLY_SECONDS: Final = 0.05
"""Time by which a period may end early; timers and clocks differ a little."""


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

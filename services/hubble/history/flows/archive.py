"""Buffers incoming flows, writes them to disk every second, and serves queries for past flows."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from sqlite3 import Connection
from typing import Final

from msgspec.structs import replace

from cilia.contracts.flow_events import FlowBatch, RecalledFlows, RecallFlows
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from services.hubble.history.config import Retention
from services.hubble.history.database import Database, scalar
from services.hubble.history.flows.backlog import Backlog, FlowCounters
from services.hubble.history.flows.completeness import add_first_flows, add_gaps
from services.hubble.history.flows.rows import SCHEMA
from services.hubble.history.flows.search import Search
from services.hubble.history.flows.writing import append, trim, without_stored

FLUSH_SECONDS: Final = 1.0
IDLE_SECONDS: Final = 15.0
"""Interval at which the retention is enforced while no flows arrive."""
OVERLAP_NS: Final = 60 * 10**9
"""At startup, the agents' ring buffers are read from this long before the archive's last flow.

This covers flows that a crash left unwritten, and flows of agents that started before hubble.
"""


class FlowArchive:
    """Stores the flows of all nodes, within an age limit and a size limit."""

    def __init__(self, directory: Path, retention: Retention, clock: Callable[[], int] = time.time_ns) -> None:
        self._retention, self._clock = retention, clock
        self.database = Database(directory / "flows-v2.sqlite", SCHEMA)
        self.counters = FlowCounters()
        self._backlog = Backlog(retention.age_ns, self.counters)
        self._taken_ns = clock()
        self._resumed_ns = 0
        self._offered = Wakeup()
        self._writing, self._searching = asyncio.Lock(), asyncio.Lock()

    def offer(self, batch: FlowBatch) -> None:
        """Queue a batch of flows without blocking."""
        self._backlog.offer(batch, self._clock())
        if batch.flows or self._backlog.gaps:
            self._offered.set()

    async def flush_if_filling(self) -> None:
        """Write early if flows arrive in a burst, as they do after an outage."""
        if self._backlog.is_nearly_full:
            await self.flush()

    async def replay_seconds(self) -> float:
        """Return how many seconds of past flows to fetch from the agents' rings at a start."""
        end_ns = now_ns = self._clock()
        with suppress(Unavailable):
            self._resumed_ns = (
                await self.database.transact(lambda sql: scalar(sql, "SELECT max(place) FROM flows")) or 0
            )
            query = "SELECT coalesce((SELECT max(place) FROM flows WHERE place <= ?), (SELECT since FROM archive))"
            end_ns = min(await self.database.transact(lambda sql: scalar(sql, query, now_ns)) or now_ns, now_ns)
        self._backlog.since_ns = end_ns
        return min(now_ns - end_ns + OVERLAP_NS, self._retention.age_ns) / 1e9

    async def run(self) -> None:
        """Write the queued flows periodically, until cancelled."""
        while True:
            removed = self.counters.removed
            await asyncio.gather(self.flush(), asyncio.sleep(FLUSH_SECONDS))
            if removed == self.counters.removed and not self._backlog.gaps:
                await self._offered.wait(IDLE_SECONDS)

    async def flush(self) -> None:
        """Write the backlog, or count it as lost if that fails. Then enforce the age and size
        limits.
        """
        async with self._writing:  # otherwise batches would pile up while the disk is slow
            count = await self._write()
            with suppress(Unavailable):
                await self._trim(count)

    async def _write(self) -> int:
        backlog = self._backlog
        flows, since_ns, self._taken_ns = backlog.take(), self._taken_ns, self._clock()
        gaps, first_flows = backlog.gaps.values(), backlog.first_flows
        backlog.gaps, backlog.first_flows = {}, {}

        def write(sql: Connection) -> tuple[int, int]:
            add_gaps(sql, gaps)
            add_first_flows(sql, first_flows)
            new = without_stored(sql, flows, self._resumed_ns)
            return len(new), append(sql, new, since_ns)

        try:
            offered, written = await self.database.transact(write)
            self.counters.written += written
            self.counters.invalid += offered - written
        except Unavailable:
            for gap in gaps:
                backlog.add_gap(gap)
            for _, flow in flows:
                backlog.drop(flow)
        return len(flows)

    async def _trim(self, added: int) -> None:
        """Delete old flows faster than new ones arrive, but spread a large deletion over
        flushes.
        """
        step = partial(trim, retention=self._retention, now_ns=self._clock())
        enough = self.counters.removed + 4 * added + 20_000
        while self.counters.removed < enough and (removed := await self.database.transact(step)):
            self.counters.removed += removed

    async def query_flows(self, request: RecallFlows) -> RecalledFlows:
        """Return a page of past flows. Queued flows are written before the first page is read."""
        if not request.before:
            await self.flush()
        async with self._searching, self._writing:  # a flush waits for one search, not one at each step
            page = await self.database.read(lambda sql: Search(sql, request).page())
        nodes = request.wanted.nodes
        unwritten = (gap for node, gap in self._backlog.gaps.items() if not nodes or node in nodes)
        return replace(page, gaps=(*(page.gaps or ()), *unwritten))

    async def close(self) -> None:
        """Write the queued flows, and close the file."""
        await self.flush()
        await self.database.close()

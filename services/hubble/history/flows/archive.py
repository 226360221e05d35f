"""Buffers incoming flows, writes them to the archive every second, and serves ``flows``."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from cilia.contracts.flow_events import FlowBatch, RecalledFlows, RecallFlows
from cilia.errors import Unavailable
from services.hubble.history.config import Retention
from services.hubble.history.database import Database
from services.hubble.history.flows.backlog import Backlog, FlowCounters
from services.hubble.history.flows.rows import SCHEMA
from services.hubble.history.flows.search import Search
from services.hubble.history.flows.writing import append, trim

FLUSH_SECONDS: Final = 1.0


class FlowArchive:
    """Flows of all nodes, within a retention."""

    def __init__(self, directory: Path, retention: Retention, clock: Callable[[], int] = time.time_ns) -> None:
        self._retention, self._clock = retention, clock
        self.database = Database(directory / "flows-v2.sqlite", SCHEMA)
        self.counters = FlowCounters()
        self._backlog = Backlog(retention.age_ns, self.counters)
        self._taken_ns = clock()
        self._writing, self._searching = asyncio.Lock(), asyncio.Lock()

    def offer(self, batch: FlowBatch) -> None:
        """Take flows without waiting."""
        self._backlog.offer(batch, self._clock())

    async def run(self) -> None:
        """Write until cancelled."""
        while True:
            await asyncio.gather(self.flush(), asyncio.sleep(FLUSH_SECONDS))

    async def flush(self) -> None:
        """Write the backlog, or count it as lost, and keep to the retention."""
        async with self._writing:  # or callers would queue backlogs in front of a slow disk
            flows, since_ns, self._taken_ns = self._backlog.take(), self._taken_ns, self._clock()
            try:
                written = await self.database.transact(lambda sql: append(sql, flows, since_ns))
                self.counters.written += written
                self.counters.invalid += len(flows) - written
            except Unavailable:
                self.counters.dropped += len(flows)
            with suppress(Unavailable):
                await self._trim(len(flows))

    async def _trim(self, added: int) -> None:
        """Remove more than comes, and a great deal over several flushes."""
        step = partial(trim, retention=self._retention, now_ns=self._clock())
        enough = self.counters.removed + 4 * added + 20_000
        while self.counters.removed < enough and (removed := await self.database.transact(step)):
            self.counters.removed += removed

    async def recall(self, request: RecallFlows) -> RecalledFlows:
        """Answer ``flows``, with those that have just come."""
        if not request.before:
            await self.flush()
        async with self._searching, self._writing:  # a flush waits for one search, not one at each step
            return await self.database.read(lambda sql: Search(sql, request).page())

    async def close(self) -> None:
        """Write what waits, and close the file."""
        await self.flush()
        await self.database.close()

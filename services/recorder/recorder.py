"""Stores the flows that agents report, and serves queries for them.

It also evaluates the flows against shadow policies, which are stored but not enforced.

Only the leader records, so there is one writer. A new leader loads the flows from etcd.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls, serve
from cilia.contracts.flows import (
    RECORDER_FLOWS,
    RECORDER_RECORD,
    DistinctFlow,
    FlowPage,
    ListFlows,
    RecordedFlow,
    RecordFlows,
    ShadowVerdicts,
)
from cilia.contracts.ids import Identity
from cilia.contracts.messages import Empty, Problem, ProblemCode
from cilia.contracts.tables import IDENTITIES, IdentityRow
from cilia.model.policy.observed.record import BadFlows
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.runtime.concurrency.time_slice import TimeSlice, run_sliced
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.process.lifecycle import supervise
from cilia.table.subscriber import TableSubscriber
from services.recorder.config import Config
from services.recorder.flow_store import FlowStore
from services.recorder.flow_table import FlowTable, to_recorded_flow
from services.recorder.shadow_policies import ShadowPolicies

log = logging.getLogger(__name__)

WRITE_SECONDS: Final = 0.25
"""Minimum interval between two writes to etcd."""
STORED_SECONDS: Final = 8.0
"""Time in which an agent's report must be stored."""
IDENTITY_SECONDS: Final = 1.0
"""Maximum time to wait for the identities in a report to become known."""


@dataclass(slots=True)
class RecorderCounters:
    """Counts the reports and flows that the recorder has received."""

    reports: int = counter("flow reports accepted from agents")
    repeated: int = counter("duplicate flow reports from agents")
    unknown: int = counter("flows skipped because an identity was unknown")
    lost: int = counter("distinct flows lost because an agent's buffer was full")
    shadow_verdicts: int = counter("shadow policy verdicts published")


class Recorder:
    """Records flows while this replica is the leader."""

    def __init__(
        self,
        bus: Bus,
        store: FlowStore,
        config: Config,
        identities: TableSubscriber[Identity, IdentityRow],
        shadows: ShadowPolicies,
        counters: RecorderCounters,
        *,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._bus = bus
        self._store = store
        self._config = config
        self._identities = identities
        self._shadows = shadows
        self._counters = counters
        self._clock = clock
        self._table = FlowTable(config.distinct_flows, since_ns=0)
        self._last_batch: dict[str, str] = {}
        self._lock, self._slice = asyncio.Lock(), TimeSlice()
        """Serialises reports, because a thousand of them at once would block the event loop."""
        self._write_wanted = Wakeup()
        self._written = Broadcast()
        self._begun = self._done = 0  # sequence numbers of the latest started and successful writes

    @property
    def flows(self) -> int:
        """Number of distinct flows in the record."""
        return len(self._table.rows)

    @property
    def evicted(self) -> int:
        """The number of flows evicted since recording began."""
        return self._table.evicted

    async def run(self) -> None:
        """Load the recorded flows, and then serve requests and store changes until cancelled.

        Two overlapping leaders write separate chunks, and delete only chunks that they have merged.
        A flow that was reported to both may lose counts, but no flow is lost.
        """
        self._last_batch.clear()
        self._table = await self._store.load(self._config.distinct_flows)
        log.info("started recording with %d distinct flows loaded", self.flows)
        calls: Calls = {**RECORDER_RECORD.handled_by(self.record), **RECORDER_FLOWS.handled_by(self.list)}
        response = partial(serve, self._bus, "recorder", calls, concurrency=self._config.concurrency)
        await supervise({"calls": response, "write": self._write}, stop=asyncio.Event())

    async def list(self, query: ListFlows) -> FlowPage:
        """Handle ``recorder.flows``: return a page of recorded flows."""
        return await run_sliced(self._table.page(query))

    async def record(self, report: RecordFlows) -> Empty:
        """Handle ``recorder.record``: add an agent's flows, and wait until new ones are stored.

        Raises:
            Unavailable: The flows were not stored in time. The agent resends the report.
        """
        self._counters.reports += 1
        await self._add_report(report)
        if not await finishes_within(STORED_SECONDS, self._wait_stored()):
            raise Unavailable("recorder", "timed out waiting for the flow report to be stored")
        return Empty()

    async def _add_report(self, report: RecordFlows) -> None:
        flows = await self._label_all(report)
        shadowed = await self._shadows.add_node_labels([flow for flow in flows if flow and not flow.query])
        try:
            async with self._lock:
                if report.batch and self._last_batch.get(report.node) == report.batch:
                    self._counters.repeated += 1
                    return
                self._last_batch[report.node] = report.batch
                self._counters.lost += report.lost
                for flow in flows:  # without a pause, so that a cancelled report is not half recorded
                    if flow is None:
                        self._counters.unknown += 1
                    else:
                        self._table.add(flow)
                await self._slice.maybe_yield()
                await run_sliced(self._table.evict())
                verdicts = await self._shadows.evaluate_flows(shadowed)
        except BadFlows as error:
            raise Refused(Problem(ProblemCode.INVALID, str(error), "flows")) from error
        if verdicts:
            message = msgspec.json.encode(ShadowVerdicts(report.node, verdicts))
            await self._bus.publish(self._bus.subjects.shadow(), message)
            self._counters.shadow_verdicts += len(verdicts)

    async def _label_all(self, report: RecordFlows) -> Sequence[RecordedFlow | None]:
        async with self._lock:
            await self._slice.maybe_yield()
        deadline = asyncio.get_running_loop().time() + IDENTITY_SECONDS
        return [
            await self._label_flow(seen, report.node, deadline)
            for seen in (*report.flows, *report.queries, *report.requests)
        ]

    async def _label_flow(self, seen: DistinctFlow, node: str, deadline: float) -> RecordedFlow | None:
        """Return a flow with labels; None if an identity is still unknown at the deadline."""
        flow = to_recorded_flow(seen, self._labels_of, node)
        if flow is not None:
            return flow
        try:
            async with asyncio.timeout_at(deadline):
                await self._identities.wait_until(lambda: to_recorded_flow(seen, self._labels_of, node) is not None)
        except TimeoutError:
            return None
        return to_recorded_flow(seen, self._labels_of, node)

    def _labels_of(self, identity: Identity) -> tuple[str, ...] | None:
        row = self._identities.rows(IDENTITIES.shard(identity)).get(identity)
        return row.labels if row is not None else None

    async def _wait_stored(self) -> None:
        if not self._table.new:
            return
        awaited = self._begun + 1
        self._write_wanted.set()
        await self._written.wait_until(lambda: self._done >= awaited)

    async def _add_earlier(self) -> bool:
        """Add the flows that were written back from a volume. Return False if there are none."""
        table, earlier = self._table, await self._store.load_earlier(self._config.distinct_flows)
        if earlier is not None:
            async with self._lock:
                await run_sliced(table.add_earlier(earlier.rows.values()))
            if earlier.since_ns < table.since_ns:
                table.since_ns, table.evicted = earlier.since_ns, table.evicted + earlier.evicted
        return earlier is not None

    async def _write(self) -> None:
        """Write new flows immediately, and counters periodically, until cancelled."""
        counted = self._clock()
        while True:
            await self._write_wanted.wait(self._config.counts_seconds)
            self._begun += 1
            counts = self._clock() - counted >= self._config.counts_seconds
            try:
                has_earlier = counts and await self._add_earlier()
                await self._store.write(self._table, counts=counts)
                if has_earlier:
                    await self._store.delete_earlier()
                counted = self._clock() if counts else counted
                self._done = self._begun
            except Unavailable as error:
                log.warning("failed to store the recorded flows, will retry: %s", error)
                self._write_wanted.set()
            self._written.notify()
            await asyncio.sleep(WRITE_SECONDS)

"""The relay, which merges past and live flows of all nodes into one stream in time order.

It keeps no state between queries and no per-node connections, so a returning node needs no
rediscovery. The CLI, Hubble's API and the web page all read flows through it.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Collection
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass
from typing import Final

from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import NodeName
from cilia.flows.relay.agents import Agents
from cilia.flows.relay.live import Backlog
from cilia.flows.relay.notifications import Item, LiveStart, Loss
from cilia.flows.relay.past import PastReader
from cilia.flows.relay.query import FlowQuery
from cilia.flows.relay.reports import LossTracker
from cilia.flows.relay.sort_buffer import CAPACITY, HOLD_NS, SortBuffer
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.diagnostics.metrics import Metrics, counter

SORT_SECONDS: Final = 0.05
REPORT_SECONDS: Final = 1.0
"""Interval between reports of lost flows and of node states."""


@dataclass(slots=True)
class RelayCounters:
    """Counts over all queries."""

    flows: int = counter("flows delivered to observers")
    lost: int = counter("flows reported to observers as lost")
    limited: int = counter("events reported to observers as suppressed by a pod or node rate limit")
    skipped: int = counter("flows reported to observers as skipped by the observer's rate limit")
    overwritten: int = counter("flows overwritten in a ring buffer while an observer was reading it")


class Relay:
    """Serves flow queries from a set of agents. ``queries`` counts the queries in progress.

    Args:
        unix_ns: Returns the current Unix time in ns.
    """

    def __init__(self, agents: Agents, unix_ns: Callable[[], int] = time.time_ns) -> None:
        self.agents = agents
        self._unix_ns = unix_ns
        self.queries = 0
        self.counters = RelayCounters()

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the relay's metrics."""
        metrics.count("relay", self.counters)
        metrics.gauge("relay_queries", "flow queries in progress", lambda: self.queries)

    async def flows(self, query: FlowQuery) -> AsyncGenerator[Item, None]:
        """Yield flows and notices. The caller must close the generator (``aclosing``).

        Raises:
            Unavailable: NATS is unreachable at the start, or the history stopped responding.
        """
        past = PastReader(self.agents, query)
        parts = [past.items()] if query.includes_past else []
        self.queries += 1
        try:
            async with AsyncExitStack() as stack:
                if query.follow:  # subscribe before reading past flows, to leave no gap
                    backlog = await stack.enter_async_context(self.agents.observe(query.wanted))
                    parts.append(self._follow_live(query, backlog, past))
                for part in parts:
                    async for item in await stack.enter_async_context(aclosing(part)):
                        self._count_item(item)
                        yield item
        finally:
            self.queries -= 1

    async def _follow_live(self, query: FlowQuery, backlog: Backlog, past: PastReader) -> AsyncGenerator[Item, None]:
        waiting, reports = SortBuffer(), LossTracker(self._queried_nodes(query), past.silent)
        clock = asyncio.get_running_loop().time
        sort_at = nodes_at = losses_at = clock()
        yield LiveStart(tuple(sorted({*self._queried_nodes(query)}.difference(past.silent, self.agents.silent()))))
        while waiting or not 0 < query.until_ns < self._unix_ns() - HOLD_NS:
            batch = await backlog.get(SORT_SECONDS if waiting else max(SORT_SECONDS, nodes_at - clock()))
            if batch is not None:
                reports.record_batch(batch)
                flows = await _filter_live(query, past.without_covered(batch.node, batch.flows))
                waiting.add(batch.node, flows, int(clock() * 1e9), self._unix_ns())
            if clock() >= nodes_at:
                nodes_at = clock() + REPORT_SECONDS
                for notification in reports.changes(self._queried_nodes(query), self.agents.silent()):
                    yield notification
            for loss in reports.losses() if clock() >= losses_at else ():
                losses_at = clock() + REPORT_SECONDS
                yield loss
            if clock() >= sort_at or len(waiting) >= CAPACITY:
                sort_at = clock() + SORT_SECONDS
                if flows := waiting.take(int(clock() * 1e9)):
                    yield flows

    def _queried_nodes(self, query: FlowQuery) -> Collection[NodeName]:
        nodes = self.agents.nodes().keys()
        return nodes & query.wanted.nodes if query.wanted.nodes else nodes

    def _count_item(self, item: Item) -> None:
        if isinstance(item, list):
            self.counters.flows += len(item)
        elif isinstance(item, Loss):
            field = item.cause.name.lower()
            setattr(self.counters, field, getattr(self.counters, field) + item.count)


async def _filter_live(query: FlowQuery, flows: list[Flow]) -> list[Flow]:
    """Apply the filters that agents do not apply to live flows: the time range and ``keeps``."""
    if query.since_ns or query.until_ns:
        flows = [flow for flow in flows if query.spans(flow.time_ns)]
    if query.keeps is None:
        return flows
    kept, time_slice = list[Flow](), TimeSlice()
    for flow in flows:
        if query.keeps(flow):
            kept.append(flow)
        if time_slice.is_due:
            await time_slice.maybe_yield()
    return kept

"""Merges past flows from the agents' ring buffers and the stored flow history, page by page.

An agent's first response states which flows its buffer holds. Newer flows come from the live
subscription. Older flows come from the stored history, as do flows that are overwritten in the
buffer during the query.
"""

import asyncio
import heapq
import time
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from statistics import median_low
from typing import Final

from msgspec.structs import replace

from cilia.contracts.flow_events import AGENT_FLOWS, Flow, HistoryGap, RecalledFlows, RecallFlows, RingState
from cilia.contracts.ids import NodeName
from cilia.flows.relay.agents import Agents, call_all
from cilia.flows.relay.gaps import FOREVER, describe_gaps
from cilia.flows.relay.history import HistoryReader
from cilia.flows.relay.notifications import Caveat, HistoryLimit, Item, Loss, LossCause, NodeChange, NodeState
from cilia.flows.relay.query import FlowQuery
from cilia.runtime.concurrency.time_slice import TimeSlice

MAX_LAST: Final = 100_000
"""Limit for a query of the last N flows, which are buffered in order to return the oldest first."""
FIRST_PAGES_FLOWS: Final = 20_000
"""Total size of the first pages of all nodes. Later pages may grow by the same total."""
MAX_PAGE_FLOWS: Final = 256
PAGES_SECONDS: Final = 15.0
CHUNK_SIZE: Final = 256
MAX_SKEW_SECONDS: Final = 1.0
"""If a node's clock is ahead by more than this, its flows are sorted with a correction."""
MAX_REORDER_NS: Final = 50_000_000
"""Time by which a flow may be older than the flow before it, because CPUs report in parallel."""
BLOCK_BITS: Final = 1024


class PastReader:
    """Reads the past flows of one query. ``silent`` lists the nodes that failed to respond."""

    def __init__(self, agents: Agents, query: FlowQuery) -> None:
        self._agents = agents
        self._query = query
        self._nodes = sorted(set(query.wanted.nodes or agents.nodes()))
        page = max(1, FIRST_PAGES_FLOWS // max(1, len(self._nodes)))
        if query.number:  # Pages grow if ``keeps`` rejects more than this allows for.
            page = min(page, query.number if query.keeps is None else 4 * query.number)
        self._request = RecallFlows(query.wanted, page, query.since_ns, query.until_ns, 0, not query.is_backwards)
        self._rings: dict[NodeName, RingProgress] = {}
        self._leads_ns: dict[NodeName, int] = {}
        self._has_times = bool(query.since_ns or query.until_ns)
        self._history = HistoryReader(agents)
        self._history_from_ns: int | None = None
        self._sources: list[AsyncGenerator[Flow, None]] = []
        self._spare = FIRST_PAGES_FLOWS
        self._waited: dict[NodeName, float] = {}
        self._notifications: list[Item] = []
        self.silent: set[NodeName] = set()

    def without_covered(self, node: NodeName, flows: Sequence[Flow]) -> list[Flow]:
        """Return the live flows of a node that were not yet in its ring at the first request."""
        if (ring := self._rings.get(node)) is None:
            return [*flows]
        seen, now_ns = ring.state.seen, ring.state.now_ns
        return [flow for flow in flows if not (0 < flow.sequence <= seen and flow.time_ns <= now_ns)]

    async def items(self) -> AsyncGenerator[Item, None]:
        """Yield the flows, oldest first, and notices about missing flows.

        Raises:
            Unavailable: The history stopped responding during the query.
        """
        query, found, count = self._query, list[Flow](), 0
        number = min(query.number, MAX_LAST) if query.is_backwards else query.number
        await self._open_sources()
        if self.silent:
            yield NodeChange(NodeState.UNAVAILABLE, tuple(sorted(self.silent)))
        async with aclosing(_merge_sources(self._sources, self._sort_key)) as merged:
            async for flow in merged:
                if not self._is_new(flow):
                    continue
                if query.keeps is None or query.keeps(flow):
                    found.append(flow)
                    if (count := count + 1) == number:
                        break
                if len(found) == CHUNK_SIZE and not query.is_backwards:
                    yield found
                    found = []
        if query.is_backwards:
            found.reverse()
        self._record_losses()
        if count == number < query.number:
            self._notifications.append(HistoryLimit(found[0].time_ns, tuple(self._nodes), 0))
        elif not query.is_backwards or count < number:
            self._record_history_limit()
        for item in (*(found[at : at + CHUNK_SIZE] for at in range(0, len(found), CHUNK_SIZE)), *self._notifications):
            yield item

    def _sort_key(self, flow: Flow) -> int:
        time_ns = flow.time_ns - self._leads_ns.get(flow.node, 0)
        return -time_ns if self._query.is_backwards else time_ns

    async def _open_sources(self) -> None:
        clock = asyncio.get_running_loop().time
        began = clock()
        requested = await call_all(self._agents, AGENT_FLOWS, self._request, self._nodes)
        pages = {node: page for node, page in requested.items() if page}
        self._rings = {node: RingProgress(page.ring) for node, page in pages.items()}
        self.silent = set(self._nodes) - pages.keys()
        self._sources += (self._read_ring(node, page) for node, page in pages.items())
        if self._has_times:  # use the nodes' timestamps without correction
            self._open_history(self._query.since_ns)
        else:
            self._leads_ns = _clock_leads_ns({node: page.ring for node, page in pages.items()}, clock() - began)

    def _open_history(self, since_ns: int) -> None:
        if self._history_from_ns is None:
            self._history_from_ns = since_ns
            self._sources.append(self._read_history(since_ns))

    async def _read_ring(self, node: NodeName, page: RecalledFlows) -> AsyncGenerator[Flow, None]:
        ring, request, progress = page.ring, self._request, self._rings[node]
        while True:
            for flow in page.flows:
                if flow.sequence <= ring.seen:
                    yield replace(flow, node=node)  # a node may report only under its own name
            if not (page.flows and page.next) or page.next > ring.seen:
                self._spare += request.last - self._request.last
                return
            more = min(request.last, self._spare) if request.last < MAX_PAGE_FLOWS else 0
            self._spare -= more
            request = replace(request, before=page.next, last=request.last + more)
            following = await self._fetch_next_page(node, request)
            if following and (following.ring.seen < ring.seen or following.ring.run != ring.run):
                following = None  # The agent has restarted.
            if (following is None or progress.record_page(request, following)) and request.oldest_first:
                self._open_history(self._sort_key(page.flows[-1]) - MAX_REORDER_NS)
            if following is None:
                self.silent.add(node)
                self._notifications.append(NodeChange(NodeState.UNAVAILABLE, (node,)))
                return
            page = following

    async def _fetch_next_page(self, node: NodeName, request: RecallFlows) -> RecalledFlows | None:
        """Return a node's next page, or None on failure or after PAGES_SECONDS of total waiting."""
        clock = asyncio.get_running_loop().time
        began, page = clock(), await self._agents.call(node, AGENT_FLOWS, request)
        self._waited[node] = self._waited.get(node, 0.0) + clock() - began
        return page if self._waited[node] < PAGES_SECONDS else None

    async def _read_history(self, since_ns: int) -> AsyncGenerator[Flow, None]:
        """Yield the history's flows. A query without times gets only those that the rings had."""
        until_ns = self._query.until_ns or max([time.time_ns(), *(ring.state.now_ns for ring in self._rings.values())])
        request = replace(self._request, last=FIRST_PAGES_FLOWS, since_ns=since_ns, until_ns=until_ns)
        async with aclosing(self._history.flows(request)) as flows:
            async for flow in flows:
                if self._has_times or ((ring := self._rings.get(flow.node)) and not ring.follows(flow)):
                    yield flow

    def _is_new(self, flow: Flow) -> bool:
        """Return True if a flow is new; a ring and the history may both have it."""
        ring = self._rings.get(flow.node)
        return ring is None or ring.follows(flow) or ring.claim(flow)

    def _record_losses(self) -> None:
        """Note the flows that neither the rings nor the history could supply."""
        for node, ring in self._rings.items():
            since_ns = max(ring.state.oldest_ns, self._history_from_ns or 0)
            if (count := ring.count_missing()) and not self._history.has_all(node, since_ns, ring.state.now_ns):
                self._notifications.append(Loss(node, LossCause.OVERWRITTEN, count))
        if self._has_times:
            self._notifications += map(Caveat, filter(None, (*self._history.caveats, describe_gaps(self._open_gaps()))))

    def _open_gaps(self) -> Sequence[HistoryGap]:
        """Return the history's gaps that the rings have not filled."""
        if self._query.wanted.records_seconds:  # Rings have no connection records.
            return self._history.gaps
        intact = (node for node, ring in self._rings.items() if not ring.overwritten and node not in self.silent)
        filled_ns = {node: self._rings[node].since_ns for node in intact}
        if filled_ns and len(filled_ns) == len(self._nodes):
            filled_ns[NodeName("")] = max(filled_ns.values())
        since_ns = self._query.since_ns
        return [gap for gap in self._history.gaps if max(gap.since_ns, since_ns) < filled_ns.get(gap.node, FOREVER)]

    def _record_history_limit(self) -> None:
        """Note the nodes that had flows in the requested period which are no longer stored."""
        query, history_ns = self._query, self._history.since_ns if self._has_times else 0
        short = {
            node: known_ns
            for node, ring in self._rings.items()
            if query.since_ns < (known_ns := min(ring.since_ns, history_ns or FOREVER))
            and not (history_ns and node in self._history.whole_nodes)
            and (ring.state.overwritten or (query.since_ns and (history_ns or ring.state.run)))
            and (query.since_ns or not 0 < query.number <= ring.state.capacity)
        }
        if short:
            overwritten = 0 if history_ns else sum(self._rings[node].state.overwritten for node in short)
            self._notifications.append(HistoryLimit(max(short.values()), tuple(short), overwritten))


def _clock_leads_ns(rings: Mapping[NodeName, RingState], asking_seconds: float) -> dict[NodeName, int]:
    """Return how far each fast clock is ahead of the median.

    Differences that the duration of the requests can explain are ignored.
    """
    median_ns = median_low([ring.now_ns for ring in rings.values()] or [0])
    latest_ns = median_ns + int((asking_seconds + MAX_SKEW_SECONDS) * 1e9)
    return {node: ring.now_ns - median_ns for node, ring in rings.items() if ring.now_ns > latest_ns}


async def _merge_sources(
    sources: Sequence[AsyncGenerator[Flow, None]], rank: Callable[[Flow], int]
) -> AsyncGenerator[Flow, None]:
    """Merge sources by rank, keeping the order within each. ``sources`` may grow meanwhile."""
    heads: list[tuple[int, int, Flow]] = []

    async def advance(index: int) -> None:
        if (flow := await anext(sources[index], None)) is not None:
            heapq.heappush(heads, (rank(flow), index, flow))

    time_slice, opened = TimeSlice(), 0
    async with AsyncExitStack() as stack:
        while True:
            while opened < len(sources):
                stack.push_async_callback(sources[opened].aclose)
                await advance(opened)
                opened += 1
            if not heads:
                return
            _, index, flow = heapq.heappop(heads)
            yield flow
            await advance(index)
            await time_slice.maybe_yield()


class RingProgress:
    """One ring, in the state in which the query first saw it.

    The stored history may contain the same flows, so duplicates must be removed.

    Attributes:
        overwritten: Ranges of sequence numbers that were overwritten before they were read.
    """

    def __init__(self, state: RingState) -> None:
        self.state = state
        self.overwritten: list[range] = []
        self._read: dict[int, int] = {}
        """Bitmap of sequence numbers in blocks, so that 5,000 full rings take about 5 MB."""

    @property
    def since_ns(self) -> int:
        """Unix time from which the ring has all flows of its node; 0 if it has never lost any."""
        state = self.state
        if state.overwritten or not state.capacity or state.run is None:
            return state.oldest_ns
        return 0 if state.run.is_first else min(state.run.started_ns, state.oldest_ns)

    def follows(self, flow: Flow) -> bool:
        """Return True if a flow is older than the ring, or a connection record."""
        state = self.state
        return flow.sequence <= state.overwritten or flow.time_ns < state.oldest_ns - MAX_REORDER_NS

    def claim(self, flow: Flow) -> bool:
        """Mark a flow as read. Return False if it was read before, or is newer than the query."""
        block, bit = divmod(flow.sequence, BLOCK_BITS)
        bits = self._read.get(block, 0)
        if flow.sequence > self.state.seen or bits >> bit & 1:
            return False
        self._read[block] = bits | 1 << bit
        return True

    def record_page(self, request: RecallFlows, page: RecalledFlows) -> bool:
        """Note the flows overwritten before a later page. Return True if there are any."""
        if request.oldest_first:
            gone = range(request.before, min(page.ring.overwritten, self.state.seen) + 1)
        else:
            gone = range(self.state.overwritten + 1, 0 if page.next else min(page.ring.overwritten, request.before) + 1)
        self.overwritten += [gone] if gone else []
        return bool(gone)

    def count_missing(self) -> int:
        """Count the overwritten flows that the history did not supply, regardless of filters."""
        missing = sum(gone.stop - gone.start for gone in self.overwritten)
        for gone in self.overwritten:
            for block, bits in self._read.items():
                low, high = (min(max(each - block * BLOCK_BITS, 0), BLOCK_BITS) for each in (gone.start, gone.stop))
                missing -= (bits & (1 << high) - (1 << low)).bit_count()
        return missing

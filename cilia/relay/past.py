"""Merges past flows from the agents' ring buffers and the history, page by page.

An agent's first response states the range that its buffer covers. The history supplies only earlier
flows, and the live stream only later ones.
"""

import asyncio
import heapq
import time
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from statistics import median_low
from typing import Final

from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, RecalledFlows, RecallFlows, RingState
from cilia.contracts.ids import NodeName
from cilia.errors import Unavailable
from cilia.pace import Pace
from cilia.relay.agents import Agents, ask_all
from cilia.relay.notices import Caveat, Horizon, Item, Loss, LossCause, NodeNotice, NodeState
from cilia.relay.query import FlowQuery
from cilia.selection import Selection, filters_by_name

MAX_LAST: Final = 100_000
"""Latest flows that one query gets: they are held, to be given the oldest first."""
PAGES_FLOWS: Final = 20_000
"""Flows in one page of each node, all together; and as many again for pages that grow."""
LARGEST_PAGE: Final = 256
PAGES_SECONDS: Final = 15.0
CHUNK: Final = 256
DISORDER_NS: Final = 50_000_000
"""Time by which a flow may be older than one before it: processors report side by side."""
AHEAD_SECONDS: Final = 1.0
"""Lead of a node's clock from which on it is allowed for."""


class Past:
    """Past of one query; ``silent`` are the nodes that didn't tell theirs."""

    def __init__(self, agents: Agents, query: FlowQuery) -> None:
        self._agents = agents
        self._query = query
        self._recheck = Selection(query.wanted) if filters_by_name(query.wanted) else None
        self._nodes = sorted(set(query.wanted.nodes or agents.nodes()))
        page = max(1, PAGES_FLOWS // max(1, len(self._nodes)))
        page = min(page, query.number) if query.number and query.keeps is None else page
        self._request = RecallFlows(query.wanted, page, query.since_ns, query.until_ns, 0, not query.is_backwards)
        self._rings: dict[NodeName, RingState] = {}
        self._leads_ns: dict[NodeName, int] = {}
        self._history_ns = 0
        self._spare = PAGES_FLOWS
        self._waited: dict[NodeName, float] = {}
        self._notices: list[Item] = []
        self.silent: set[NodeName] = set()

    def covers(self, flow: Flow) -> bool:
        """Tell whether a live flow was there already when its ring was asked."""
        ring = self._rings.get(flow.node)
        return ring is not None and 0 < flow.sequence <= ring.seen and flow.time_ns <= ring.now_ns

    async def items(self) -> AsyncGenerator[Item, None]:
        """Yield the flows, the oldest first, and what is missing of them.

        Raises:
            Unavailable: The history fell silent midway.
        """
        query, found, count = self._query, list[Flow](), 0
        number = min(query.number, MAX_LAST) if query.is_backwards else query.number
        sources = await self._open()
        if self.silent:
            yield NodeNotice(NodeState.UNAVAILABLE, tuple(sorted(self.silent)))
        async with aclosing(_merge(sources, self._rank)) as merged:
            async for flow in merged:
                if self._recheck and not self._recheck.matches(flow):
                    continue
                if query.keeps is None or query.keeps(flow):
                    found.append(flow)
                    if (count := count + 1) == number:
                        break
                if len(found) == CHUNK and not query.is_backwards:
                    yield found
                    found = []
        if query.is_backwards:
            found.reverse()
        if count == number < query.number:
            self._notices.append(Horizon(found[0].time_ns, tuple(self._nodes), 0))
        elif not query.is_backwards or count < number:
            self._note_horizon()
        for item in (*(found[at : at + CHUNK] for at in range(0, len(found), CHUNK)), *self._notices):
            yield item

    def _rank(self, flow: Flow) -> int:
        time_ns = flow.time_ns - self._leads_ns.get(flow.node, 0)
        return -time_ns if self._query.is_backwards else time_ns

    async def _open(self) -> list[AsyncGenerator[Flow, None]]:
        clock = asyncio.get_running_loop().time
        began = clock()
        asked = await ask_all(self._agents, "flows", self._request, RecalledFlows, self._nodes)
        pages = {node: page for node, page in asked.items() if page}
        self._rings = {node: page.ring for node, page in pages.items()}
        self.silent = set(self._nodes) - pages.keys()
        rings = [self._read_ring(node, page) for node, page in pages.items()]
        if self._query.since_ns or self._query.until_ns:  # times as the nodes told them
            return [self._read_history(), *rings]
        self._leads_ns = _leads_ns(self._rings, clock() - began)
        return rings

    async def _read_ring(self, node: NodeName, page: RecalledFlows) -> AsyncGenerator[Flow, None]:
        ring, request = page.ring, self._request
        while True:
            for flow in page.flows:
                if flow.sequence <= ring.seen:
                    yield replace(flow, node=node)  # none speaks for another
            if not (page.flows and page.next) or page.next > ring.seen:
                self._spare += request.last - self._request.last
                return
            more = min(request.last, self._spare) if request.last < LARGEST_PAGE else 0
            self._spare -= more
            request = replace(request, before=page.next, last=request.last + more)
            following = await self._ask_again(node, request)
            if following is None or following.ring.seen < ring.seen:  # the latter has started anew
                self.silent.add(node)
                self._notices.append(NodeNotice(NodeState.UNAVAILABLE, (node,)))
                return
            page = following
            if (count := _overwritten(ring, request, page)) > 0:
                self._notices.append(Loss(node, LossCause.OVERWRITTEN, count))

    async def _ask_again(self, node: NodeName, request: RecallFlows) -> RecalledFlows | None:
        """Return a node's next page, unless it has kept all others waiting for long enough."""
        clock = asyncio.get_running_loop().time
        began, page = clock(), await self._agents.ask(node, "flows", request, RecalledFlows)
        self._waited[node] = self._waited.get(node, 0.0) + clock() - began
        return page if self._waited[node] < PAGES_SECONDS else None

    async def _read_history(self) -> AsyncGenerator[Flow, None]:
        request = replace(self._request, last=PAGES_FLOWS, until_ns=self._query.until_ns or time.time_ns())
        while (page := await self._agents.history(request)) is not None:
            self._history_ns = page.since_ns
            self._notices += [Caveat(page.caveat)] if page.caveat else []
            for flow in page.flows:
                ring = self._rings.get(flow.node)
                if ring is None or flow.sequence <= ring.overwritten or flow.time_ns < ring.oldest_ns - DISORDER_NS:
                    yield flow
            if not page.next:
                return
            request = replace(request, before=page.next)
        if request.before:
            raise Unavailable("hubble", "the flow history stopped responding")

    def _note_horizon(self) -> None:
        """Note the rings that were asked for more than they, and the history, still have."""
        query = self._query
        short = {
            node: known_ns
            for node, ring in self._rings.items()
            if query.since_ns < (known_ns := min(ring.oldest_ns, self._history_ns or ring.oldest_ns))
            and (ring.overwritten or (query.since_ns and self._history_ns))
            and (query.since_ns or not 0 < query.number <= ring.capacity)
        }
        if short:
            overwritten = 0 if self._history_ns else sum(self._rings[node].overwritten for node in short)
            self._notices.append(Horizon(max(short.values()), tuple(short), overwritten))


def _overwritten(ring: RingState, request: RecallFlows, page: RecalledFlows) -> int:
    """Return how many flows of a ring as it was are gone that a later page was to go through."""
    if request.oldest_first:
        return min(page.ring.overwritten, ring.seen) - request.before + 1
    return 0 if page.next else min(page.ring.overwritten, request.before) - ring.overwritten


def _leads_ns(rings: Mapping[NodeName, RingState], asking_seconds: float) -> dict[NodeName, int]:
    """Return the clocks' leads over the median that the time between answers can't explain."""
    median_ns = median_low([ring.now_ns for ring in rings.values()] or [0])
    latest_ns = median_ns + int((asking_seconds + AHEAD_SECONDS) * 1e9)
    return {node: ring.now_ns - median_ns for node, ring in rings.items() if ring.now_ns > latest_ns}


async def _merge(
    sources: Sequence[AsyncGenerator[Flow, None]], rank: Callable[[Flow], int]
) -> AsyncGenerator[Flow, None]:
    """Yield flows by their rank; the order within each source stays."""
    heads: list[tuple[int, int, Flow]] = []

    async def advance(index: int) -> None:
        if (flow := await anext(sources[index], None)) is not None:
            heapq.heappush(heads, (rank(flow), index, flow))

    pace = Pace()
    async with AsyncExitStack() as stack:
        for index, source in enumerate(sources):
            stack.push_async_callback(source.aclose)
            await advance(index)
        while heads:
            _, index, flow = heapq.heappop(heads)
            yield flow
            await advance(index)
            await pace.keep()

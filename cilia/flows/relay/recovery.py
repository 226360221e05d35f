"""Recovers flows that a subscriber has missed, by fetching them from the agents' ring buffers.

Each subscriber fetches its own missing flows. Agents cannot resend them in the live stream, because
subscribers with the same filters share it. Only nodes whose batches show a gap get a request.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts import flow_events
from cilia.contracts.flow_events import Flow, FlowBatch, ObserveFlows, RecalledFlows, RecallFlows, RingState
from cilia.contracts.ids import NodeName
from cilia.flows.relay.cursors import Missed
from cilia.flows.relay.live import Backlog, ReceivedBatch, observe
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.errors import Refused, Unavailable

log = logging.getLogger(__name__)

MAX_NODES: Final = 8
"""Maximum number of nodes from which flows are fetched concurrently."""
MAX_FLOWS: Final = 16_384
"""Limit of the flows fetched for one gap, and of the live flows that wait behind all gaps."""
MAX_PAGES: Final = 128
BATCH_FLOWS: Final = 512
REPLY_SECONDS: Final = 3.0
CLOCK_ERROR_NS: Final = 10_000_000
"""Tolerance when the start of a stream is compared with the start of its observer."""


class RecoveringBacklog(Backlog):
    """A backlog that fills a node's gap before its later batches. Other nodes do not wait."""

    def __init__(self, bus: Bus, wanted: ObserveFlows, past_seconds: float) -> None:
        super().__init__(past_seconds)
        self._bus = bus
        self._wanted = wanted
        self._fetches: dict[NodeName, asyncio.Task[FlowBatch]] = {}
        self._held: dict[NodeName, list[ReceivedBatch]] = {}
        self._held_size = 0
        self._released = deque[ReceivedBatch]()

    async def get(self, timeout_seconds: float | None = None) -> FlowBatch | None:
        """Return the next batch, or None if there is none yet."""
        self._release_fetched()
        await (asyncio.sleep(0) if self._released or self._may_read else self._arrived.wait(timeout_seconds))
        received = self._released.popleft() if self._released else self._take_batch() if self._may_read else None
        if received is None:
            return None
        batch, missed = received
        if batch.node in self._held:
            self._held[batch.node].append(received)
            self._held_size += 1 + len(batch.flows)
        elif missed:
            self._held[batch.node] = []
            self._fetches[batch.node] = asyncio.create_task(self._fill_gap(batch, missed))
            self._fetches[batch.node].add_done_callback(lambda _: self._arrived.set())
        else:
            return batch
        return None

    async def close(self) -> None:
        """Cancel the requests in progress."""
        await cancel_all(*self._fetches.values())

    @property
    def _may_read(self) -> bool:
        return self._has_batches and len(self._fetches) < MAX_NODES and self._held_size < MAX_FLOWS

    def _release_fetched(self) -> None:
        """Queue the result of a finished fetch and the batches behind it, if the queue is empty."""
        node = next((node for node, fetch in self._fetches.items() if fetch.done()), None)
        if node is None or self._released:
            return
        batch, held = self._fetches.pop(node).result(), self._held.pop(node)
        for at in range(0, len(batch.flows) or 1, BATCH_FLOWS):
            self._released.append((replace(batch, flows=batch.flows[at : at + BATCH_FLOWS]), None))
            batch = replace(batch, lost=0, limited=0, skipped=0)
        self._released += held
        self._held_size -= sum(1 + len(each.flows) for each, _ in held)

    async def _fill_gap(self, batch: FlowBatch, missed: Missed) -> FlowBatch:
        """Return a batch with the missed flows in front. Those not found count as lost."""
        flows, is_whole, since_ns = await self._fetch_range(batch.node, missed)
        expected = missed.reported
        if missed.first and missed.first.position and missed.first.position.since_ns >= since_ns - CLOCK_ERROR_NS:
            expected += missed.first.offset
        lost = batch.lost - missed.reported + max(expected - len(flows), 0)
        if not (is_whole or missed.is_exact):
            lost = max(lost, 1)  # The number is unknown.
        return replace(batch, flows=(*reversed(flows), *batch.flows), lost=lost)

    async def _fetch_range(self, node: NodeName, missed: Missed) -> tuple[list[Flow], bool, int]:
        """Read a range of a node's ring.

        Returns:
            The flows, latest first; whether the whole range was read; and the Unix time in ns, by
            the node's clock, from which flows are wanted.
        """
        limit = min(missed.reported if missed.is_exact else MAX_FLOWS, missed.through - missed.after, MAX_FLOWS)
        first = missed.first.position if missed.first else None
        flows, before, since_ns = list[Flow](), missed.through, first.now_ns - self._age_ns() if first else 0
        for _ in range(MAX_PAGES):
            request = RecallFlows(self._wanted, limit - len(flows), since_ns, before=before)
            page = await self._request_page(node, request) if request.last > 0 else None
            if page is None or page.ring.run != missed.run:
                break
            if first:  # The batch may have been delayed, so this response tells the time better.
                since_ns = max(since_ns, page.ring.now_ns - self._age_ns())
            wanted = (flow for flow in page.flows if missed.after < flow.sequence <= before)
            flows += (flow for flow in wanted if flow.time_ns >= since_ns and flow.node == node)
            if (before := page.next) <= missed.after:
                return flows, _ring_covers(page.ring, missed.after, since_ns), since_ns
        return flows, False, since_ns

    async def _request_page(self, node: NodeName, request: RecallFlows) -> RecalledFlows | None:
        """Request a page. Try twice, because the bus may fail again just after it has returned."""
        for delay_seconds in (0, REPLY_SECONDS):
            await asyncio.sleep(delay_seconds)
            await self._bus.wait_connected()
            try:
                return await self._bus.call_node(node, flow_events.AGENT_FLOWS, request, timeout=REPLY_SECONDS)
            except (Refused, Unavailable) as error:
                log.debug("failed to fetch missed flows from node %s: %s", node, error)
        return None


def _ring_covers(ring: RingState, after: int, since_ns: int) -> bool:
    return ring.capacity > 0 and (ring.overwritten <= after or ring.oldest_ns <= since_ns)


@asynccontextmanager
async def observe_with_recovery(bus: Bus, wanted: ObserveFlows, past_seconds: float = 0.0) -> AsyncIterator[Backlog]:
    """Subscribe to live flows within a context, and recover missed flows.

    The caller needs permission to send the request ``flows`` to agents.

    Args:
        past_seconds: Also recover the flows of this period before the subscription.
    """
    backlog = RecoveringBacklog(bus, wanted, past_seconds)
    try:
        async with observe(bus, replace(wanted, wants_position=past_seconds > 0), backlog):
            yield backlog
    finally:
        await backlog.close()

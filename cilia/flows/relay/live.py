"""Subscribes to live flows on NATS, and buffers their batches in bounded memory."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Final

import msgspec
from msgspec.structs import replace
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.flow_events import FlowBatch, ObserveFlows
from cilia.flows.observation import announce_filters, decode_batch
from cilia.flows.relay.cursors import Cursors, Missed
from cilia.runtime.concurrency.notify import Wakeup

log = logging.getLogger(__name__)

FLOWS_PER_SECOND: Final = 50_000
"""Maximum rate of flows for one observer, summed over all nodes."""
BACKLOG_BYTES: Final = 1 << 20
"""Maximum size of one reader's queued messages. This is about 30,000 encoded flows."""

ReceivedBatch = tuple[FlowBatch, Missed | None]
"""A batch, and the flows that were missed just before it."""


class Backlog:
    """A bounded queue of flow batches for one reader.

    When it is full, the oldest batches are dropped and their flows are counted as lost.

    Args:
        past_seconds: The reader also wants the flows of this period before now.
    """

    def __init__(self, past_seconds: float = 0.0) -> None:
        self._clock = asyncio.get_running_loop().time
        self._began = self._clock() - past_seconds
        self._waiting: deque[tuple[str, bytes, int, int]] = deque()
        self._size = 0
        self._dropped: dict[str, ReceivedBatch] = {}
        self._cursors = Cursors()
        self._arrived = Wakeup()

    def put(self, node: str, payload: bytes, outages: int = 0) -> None:
        """Queue a message from a node. ``outages`` is the number of NATS reconnects so far."""
        self._waiting.append((node, payload, self._age_ns(), outages))
        self._size += len(payload)
        while self._size > BACKLOG_BYTES and len(self._waiting) > 1:
            if received := self._pop_batch():
                self._drop_batch(*received)
        self._arrived.set()

    async def get(self, timeout_seconds: float | None = None) -> FlowBatch | None:
        """Return the next batch, or None if there is none yet."""
        await (asyncio.sleep(0) if self._has_batches else self._arrived.wait(timeout_seconds))
        received = self._take_batch()
        return received[0] if received else None

    @property
    def _has_batches(self) -> bool:
        return bool(self._waiting or self._dropped)

    def _age_ns(self) -> int:
        return int((self._clock() - self._began) * 1e9)

    def _take_batch(self) -> ReceivedBatch | None:
        if self._waiting and (received := self._pop_batch()):
            return self._with_dropped(*received)
        return self._dropped.popitem()[1] if self._dropped else None

    def _drop_batch(self, batch: FlowBatch, missed: Missed | None) -> None:
        if batch.flows and (position := batch.position):
            own = Missed(position.run, position.after, position.through, len(batch.flows), is_exact=True)
            missed = missed.extend(own) if missed else own
        counts = replace(batch, flows=(), lost=batch.lost + len(batch.flows))
        self._dropped[batch.node] = self._with_dropped(counts, missed)

    def _with_dropped(self, batch: FlowBatch, missed: Missed | None) -> ReceivedBatch:
        if batch.node not in self._dropped:
            return batch, missed
        counts, earlier = self._dropped.pop(batch.node)
        lost, limited = counts.lost + batch.lost, counts.limited + batch.limited
        batch = replace(batch, lost=lost, limited=limited, skipped=counts.skipped + batch.skipped)
        return batch, earlier.extend(missed) if earlier else missed

    def _pop_batch(self) -> ReceivedBatch | None:
        node, payload, age_ns, outages = self._waiting.popleft()
        self._size -= len(payload)
        try:
            batch = decode_batch(payload)
        except msgspec.DecodeError as error:
            log.debug("failed to decode flows from node %s: %s", node, error)
            return None
        if {flow.node for flow in batch.flows} | {batch.node} != {node}:
            return None  # a node may report only under its own name
        return self._cursors.advance(batch, age_ns, outages)


@asynccontextmanager
async def in_background(loop: Coroutine[None, None, None]) -> AsyncIterator[None]:
    """Run a coroutine in the background of a context. It starts before the context's body."""
    running = asyncio.create_task(loop)
    try:
        await asyncio.sleep(0)
        yield
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


@asynccontextmanager
async def observe(bus: Bus, wanted: ObserveFlows, into: Backlog | None = None) -> AsyncIterator[Backlog]:
    """Subscribe to live flows within a context. The sending nodes share the total rate limit."""
    backlog, senders = into or Backlog(), set[str]()

    async def deliver(message: Msg) -> None:
        node = message.subject.split(".")[-2]
        senders.add(node)
        backlog.put(node, message.data, bus.counters.reconnects)

    def announcement() -> ObserveFlows:
        rate = max(1, min(wanted.rate, FLOWS_PER_SECOND // max(1, len(senders))))
        senders.clear()
        return replace(wanted, rate=rate, accepts_columns=not wanted.name)

    subscription = await bus.subscribe(bus.subjects.flow(wanted.stream), deliver)
    try:
        async with in_background(announce_filters(bus, announcement)):
            yield backlog
    finally:
        await bus.unsubscribe(subscription)

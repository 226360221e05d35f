"""Subscribes to live flows on the bus, and buffers their batches in bounded memory."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Final

import msgspec
from msgspec.structs import replace
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.flow_events import FlowBatch, ObserveFlows
from cilia.notify import Wakeup
from cilia.observation import announce, decode_batch

log = logging.getLogger(__name__)

FLOWS_PER_SECOND: Final = 50_000
"""Flows that an observer takes from all nodes together."""
BACKLOG_BYTES: Final = 1 << 20
"""Messages that wait for a reader: packed, some 30,000 flows."""


class Backlog:
    """Batches that wait for one reader. The oldest make room; their counts stay."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[str, bytes]] = deque()
        self._size = 0
        self._dropped: dict[str, FlowBatch] = {}
        self._offsets: dict[str, int] = {}
        self._arrived = Wakeup()

    def put(self, node: str, payload: bytes) -> None:
        """Take a message of a node."""
        self._waiting.append((node, payload))
        self._size += len(payload)
        while self._size > BACKLOG_BYTES and len(self._waiting) > 1:
            if (batch := self._pop()) is not None:
                counts = replace(batch, flows=(), lost=batch.lost + len(batch.flows))
                self._dropped[batch.node] = self._with_dropped(counts)
        self._arrived.set()

    async def get(self, timeout_seconds: float | None = None) -> FlowBatch | None:
        """Return the next batch; None: there is none yet."""
        await (asyncio.sleep(0) if self._waiting or self._dropped else self._arrived.wait(timeout_seconds))
        if self._waiting and (batch := self._pop()) is not None:
            return self._with_dropped(batch)
        return self._dropped.popitem()[1] if self._dropped else None

    def _with_dropped(self, batch: FlowBatch) -> FlowBatch:
        counts = self._dropped.pop(batch.node, FlowBatch(batch.node, ()))
        lost, limited = counts.lost + batch.lost, counts.limited + batch.limited
        return replace(batch, lost=lost, limited=limited, skipped=counts.skipped + batch.skipped)

    def _pop(self) -> FlowBatch | None:
        node, payload = self._waiting.popleft()
        self._size -= len(payload)
        try:
            batch = decode_batch(payload)
        except msgspec.DecodeError as error:
            log.debug("failed to decode flows from node %s: %s", node, error)
            return None
        if {batch.node, *(flow.node for flow in batch.flows)} != {node}:
            return None  # none speaks for another
        if batch.is_refused:
            return batch
        missed = batch.offset - self._offsets.get(node, batch.offset)
        self._offsets[node] = batch.offset + len(batch.flows)
        return replace(batch, lost=batch.lost + missed) if missed > 0 else batch


@asynccontextmanager
async def meanwhile(loop: Coroutine[None, None, None]) -> AsyncIterator[None]:
    """Have a loop run for the block, which begins once it has taken its first step."""
    running = asyncio.create_task(loop)
    try:
        await asyncio.sleep(0)
        yield
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


@asynccontextmanager
async def observe(bus: Bus, wanted: ObserveFlows) -> AsyncIterator[Backlog]:
    """Have agents send flows for the block. The more of them send some, the fewer each may."""
    backlog, heard = Backlog(), set[str]()

    async def deliver(message: Msg) -> None:
        node = message.subject.split(".")[-2]
        heard.add(node)
        backlog.put(node, message.data)

    def announcement() -> ObserveFlows:
        rate = max(1, min(wanted.rate, FLOWS_PER_SECOND // max(1, len(heard))))
        heard.clear()
        return replace(wanted, rate=rate)

    subscription = await bus.subscribe(bus.subjects.flow(wanted.stream), deliver)
    try:
        async with meanwhile(announce(bus, announcement)):
            yield backlog
    finally:
        await bus.unsubscribe(subscription)


async def follow_batches(bus: Bus, wanted: ObserveFlows) -> AsyncGenerator[FlowBatch, None]:
    """Yield batches of wanted flows as they come, until closed."""
    async with observe(bus, wanted) as backlog:
        while True:
            if (batch := await backlog.get()) is not None:
                yield batch

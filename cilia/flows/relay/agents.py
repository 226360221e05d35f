"""Requests flows and events from the agents, so that they can be merged into one stream.

:class:`Agents` is the interface, and :class:`ClusterAgents` implements it over NATS. An agent can
also serve its own flows through this interface, within its process.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.agent_events import AgentEvents
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.flow_events import HUBBLE_FLOWS, ObserveFlows, RecalledFlows, RecallFlows
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from cilia.flows.relay.live import Backlog
from cilia.flows.relay.recovery import observe_with_recovery
from cilia.runtime.errors import NoResponders, Refused, Unavailable

REPLY_SECONDS: Final = 3.0
STALE_REPLY_SECONDS: Final = 0.5
"""Timeout for a stale node. The node still gets the request, because it may have recovered."""
MAX_CONCURRENT_REQUESTS: Final = 512
"""Maximum number of concurrent requests. Thousands would time out before their replies are read."""
STARTS_PER_ITERATION: Final = 64
"""Requests that start in one iteration of the event loop."""
HISTORY_SECONDS: Final = (10.0, 30.0)
"""Timeouts of the attempts to get a page. NATS drops a hung replica during the first attempt."""
RECONNECT_SECONDS: Final = 3.0
"""Time for the relay and the agents to reconnect before a request is repeated."""
MAX_QUEUED_BATCHES: Final = 5000
"""Maximum number of queued event batches. A policy change causes one batch from each node."""


class Agents(Protocol):
    """Sources of flows."""

    @property
    def bus(self) -> Bus:
        """The connection to the control plane, which may be down."""
        ...

    def nodes(self) -> Mapping[NodeName, Node]:
        """Return all known nodes."""
        ...

    def silent(self) -> Collection[NodeName]:
        """Return the nodes that are stale or unreachable."""
        ...

    async def call(self, node: NodeName, call: Call[Q, R], request: Q) -> R | None:
        """Send a request to an agent. Return its response, or None if the request fails."""
        ...

    async def history(self, request: RecallFlows) -> RecalledFlows | None:
        """Fetch a page of the stored flow history. Return None if there is no history."""
        ...

    def observe(self, wanted: ObserveFlows) -> AbstractAsyncContextManager[Backlog]:
        """Subscribe to live flows for the duration of the context."""
        ...

    def events(self) -> AbstractAsyncContextManager["asyncio.Queue[AgentEvents]"]:
        """Subscribe to agent events for the duration of the context."""
        ...


async def call_all(
    agents: Agents, call: Call[Q, R], request: Q, nodes: Collection[NodeName] = ()
) -> dict[NodeName, R | None]:
    """Send a request to the given nodes, or to all. Return each response, or None on failure."""
    nodes = sorted({*(nodes or agents.nodes())})
    responses, waiting = dict[NodeName, R | None].fromkeys(nodes), iter(nodes)

    async def ask_next(worker: int) -> None:
        for _ in range(worker // STARTS_PER_ITERATION):
            await asyncio.sleep(0)
        for node in waiting:
            responses[node] = await agents.call(node, call, request)

    await asyncio.gather(*(ask_next(worker) for worker in range(min(len(nodes), MAX_CONCURRENT_REQUESTS))))
    return responses


@dataclass(frozen=True)
class ClusterAgents:
    """Implements :class:`Agents` over NATS. ``nodes`` and ``stale`` read ipam's tables."""

    bus: Bus
    nodes: Callable[[], Mapping[NodeName, Node]]
    stale: Callable[[], Collection[NodeName]]

    def silent(self) -> Collection[NodeName]:
        """Return the stale nodes, or all nodes while NATS is disconnected."""
        return self.stale() if self.bus.connected else self.nodes()

    async def call(self, node: NodeName, call: Call[Q, R], request: Q) -> R | None:
        """Send a request to an agent. Return its response, or None if the request fails."""
        timeout = STALE_REPLY_SECONDS if node in self.silent() else REPLY_SECONDS
        before = self._connection_state()
        with suppress(Refused, Unavailable):
            return await self.bus.call_node(node, call, request, timeout=timeout)
        if await self._has_reconnected(before):
            with suppress(Refused, Unavailable):
                return await self.bus.call_node(node, call, request, timeout=timeout)
        return None

    def _connection_state(self) -> tuple[bool, int]:
        return self.bus.connected, self.bus.counters.reconnects

    async def _has_reconnected(self, before: tuple[bool, int]) -> bool:
        """Return True if the connection broke during a request, and is back after a short wait.

        NATS disconnects a command that blocks on its output, for example behind a pager.
        """
        if self._connection_state() == before:
            return False
        await asyncio.sleep(RECONNECT_SECONDS)
        return self.bus.connected

    async def history(self, request: RecallFlows) -> RecalledFlows | None:
        """Fetch a page of the flow history from hubble. Return None if no replica has a history."""
        failure: Exception | None = None
        for timeout in HISTORY_SECONDS:
            try:
                return await self.bus.call(HUBBLE_FLOWS, request, timeout=timeout)
            except (NoResponders, Refused) as error:
                failure = failure if isinstance(error, NoResponders) else error
                break
            except Unavailable as error:
                failure = error
        return RecalledFlows((), caveat=f"failed to fetch the flow history: {failure}") if failure else None

    @asynccontextmanager
    async def observe(self, wanted: ObserveFlows) -> AsyncIterator[Backlog]:
        """Subscribe to live flows for the duration of the context.

        Raises:
            Unavailable: NATS is unreachable.
        """
        async with observe_with_recovery(self.bus, wanted) as backlog:
            await self.bus.flush()
            yield backlog

    @asynccontextmanager
    async def events(self) -> AsyncIterator["asyncio.Queue[AgentEvents]"]:
        """Subscribe to agent events for the duration of the context.

        If the queue is full, events are dropped and counted as lost in the node's next batch.

        Raises:
            Unavailable: NATS is unreachable.
        """
        waiting, lost = asyncio.Queue[AgentEvents](MAX_QUEUED_BATCHES), Counter[NodeName]()

        async def deliver(message: Msg) -> None:
            with suppress(msgspec.DecodeError):
                batch = msgspec.json.decode(message.data, type=AgentEvents)
                if message.subject != self.bus.subjects.events(batch.node):
                    return  # a node may report only under its own name
                if waiting.full():
                    lost[batch.node] += batch.lost + len(batch.events)
                else:
                    waiting.put_nowait(replace(batch, lost=batch.lost + lost.pop(batch.node, 0)))

        subscription = await self.bus.subscribe(self.bus.subjects.events(), deliver)
        try:
            await self.bus.flush()
            yield waiting
        finally:
            await self.bus.unsubscribe(subscription)

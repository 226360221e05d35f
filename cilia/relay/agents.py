"""The relay's interface to agents: all agents over the bus, or a single one in the same process."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Final, Protocol, TypeVar

import msgspec
from msgspec.structs import replace
from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.contracts.agent_events import AgentEvents
from cilia.contracts.flow_events import ObserveFlows, RecalledFlows, RecallFlows
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Message
from cilia.contracts.tables import Node
from cilia.errors import NoResponders, Refused, Unavailable
from cilia.relay.live import Backlog
from cilia.relay.recovery import observe_with_recovery

R = TypeVar("R")
ANSWER_SECONDS: Final = 3.0
STALE_ANSWER_SECONDS: Final = 0.5
"""Time for a node that is said to be silent; it is asked all the same, since it may be back."""
AT_ONCE: Final = 512
"""Agents that are asked at a time: the answers of thousands would not be read before they are due.
"""
STARTS_AT_ONCE: Final = 64
"""Requests that start in one iteration of the event loop."""
HISTORY_SECONDS: Final = (10.0, 30.0)
"""Timeouts of the attempts to get a page. NATS drops a hung replica during the first attempt."""
RECONNECT_SECONDS: Final = 3.0
"""Time for the relay and the agents to reconnect before a request is repeated."""
WAITING_BATCHES: Final = 5000
"""Batches of events that wait for a reader: a change of policy brings one from each node."""


class Agents(Protocol):
    """Sources of flows."""

    @property
    def bus(self) -> Bus:
        """The connection to the control plane, which may be down."""
        ...

    def nodes(self) -> Mapping[NodeName, Node]:
        """Return the nodes that there are."""
        ...

    def silent(self) -> Collection[NodeName]:
        """Return those of them that are not heard."""
        ...

    async def ask(self, node: NodeName, call: str, request: Message, reply: type[R]) -> R | None:
        """Ask an agent; None: it doesn't tell."""
        ...

    async def history(self, request: RecallFlows) -> RecalledFlows | None:
        """Ask for flows beyond the rings; None: nobody keeps any."""
        ...

    def observe(self, wanted: ObserveFlows) -> AbstractAsyncContextManager[Backlog]:
        """Have flows sent for the block."""
        ...

    def events(self) -> AbstractAsyncContextManager["asyncio.Queue[AgentEvents]"]:
        """Have events sent for the block."""
        ...


async def ask_all(
    agents: Agents, call: str, request: Message, reply: type[R], nodes: Collection[NodeName] = ()
) -> dict[NodeName, R | None]:
    """Return the answers of some agents, or of all, by name."""
    nodes = sorted({*(nodes or agents.nodes())})
    answers, waiting = dict[NodeName, R | None].fromkeys(nodes), iter(nodes)

    async def ask_next(worker: int) -> None:
        for _ in range(worker // STARTS_AT_ONCE):
            await asyncio.sleep(0)
        for node in waiting:
            answers[node] = await agents.ask(node, call, request, reply)

    await asyncio.gather(*(ask_next(worker) for worker in range(min(len(nodes), AT_ONCE))))
    return answers


@dataclass(frozen=True)
class ClusterAgents:
    """Agents of a cluster (:class:`Agents`); ``nodes`` and ``stale`` give ipam's tables."""

    bus: Bus
    nodes: Callable[[], Mapping[NodeName, Node]]
    stale: Callable[[], Collection[NodeName]]

    def silent(self) -> Collection[NodeName]:
        """Return the nodes that are not heard: without the bus, all."""
        return self.stale() if self.bus.connected else self.nodes()

    async def ask(self, node: NodeName, call: str, request: Message, reply: type[R]) -> R | None:
        """Ask an agent; None: it doesn't tell."""
        timeout = STALE_ANSWER_SECONDS if node in self.silent() else ANSWER_SECONDS
        subject, before = self.bus.subjects.node(node, call), self._connection()
        with suppress(Refused, Unavailable):
            return await self.bus.request(subject, request, reply, timeout=timeout)
        if await self._has_reconnected(before):
            with suppress(Refused, Unavailable):
                return await self.bus.request(subject, request, reply, timeout=timeout)
        return None

    def _connection(self) -> tuple[bool, int]:
        return self.bus.connected, self.bus.counters.reconnects

    async def _has_reconnected(self, before: tuple[bool, int]) -> bool:
        """Return True if the connection broke during a request, and is back after a short wait.

        NATS disconnects a command that blocks on its output, for example behind a pager.
        """
        if self._connection() == before:
            return False
        await asyncio.sleep(RECONNECT_SECONDS)
        return self.bus.connected

    async def history(self, request: RecallFlows) -> RecalledFlows | None:
        """Ask a replica of hubble; None: none keeps a history."""
        subject = self.bus.subjects.request("hubble", "flows")
        failure: Exception | None = None
        for timeout in HISTORY_SECONDS:
            try:
                return await self.bus.request(subject, request, RecalledFlows, timeout=timeout)
            except (NoResponders, Refused) as error:
                failure = failure if isinstance(error, NoResponders) else error
                break
            except Unavailable as error:
                failure = error
        return RecalledFlows((), caveat=f"failed to fetch the flow history: {failure}") if failure else None

    @asynccontextmanager
    async def observe(self, wanted: ObserveFlows) -> AsyncIterator[Backlog]:
        """Have flows sent for the block.

        Raises:
            Unavailable: The bus is away.
        """
        async with observe_with_recovery(self.bus, wanted) as backlog:
            await self.bus.flush()
            yield backlog

    @asynccontextmanager
    async def events(self) -> AsyncIterator["asyncio.Queue[AgentEvents]"]:
        """Have events sent for the block; a node's next batch counts those that found no room.

        Raises:
            Unavailable: The bus is away.
        """
        waiting, lost = asyncio.Queue[AgentEvents](WAITING_BATCHES), Counter[NodeName]()

        async def deliver(message: Msg) -> None:
            with suppress(msgspec.DecodeError):
                batch = msgspec.json.decode(message.data, type=AgentEvents)
                if message.subject != self.bus.subjects.events(batch.node):
                    return  # none speaks for another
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

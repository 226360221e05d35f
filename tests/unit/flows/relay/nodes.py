"""Fake nodes for the flow relay, with the agent's real flow buffers, subscriptions and
event logs.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from typing import Any, TypeVar

from msgspec.structs import replace

from cilia.bus.rpc.calls import Calls, serve, serve_node
from cilia.contracts.flow_events import AgentRun, Flow, FlowStatus, ObserveFlows, RecalledFlows, RecallFlows
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.tables import Node
from cilia.flows.relay.agents import ClusterAgents
from cilia.flows.relay.live import in_background
from cilia.flows.relay.notifications import Item
from cilia.flows.relay.query import FlowQuery
from cilia.flows.relay.relay import Relay
from cilia.runtime.concurrency.time_slice import run_sliced
from services.agent.core.events.subsystem import EventSubsystem
from services.agent.core.flows.observers import Observers
from services.agent.core.flows.recent import RecentFlows
from tests.fakes.bus import Broker
from tests.fakes.clock import now, settle
from tests.unit.cli.commands.samples import DROP

T = TypeVar("T")
START = 1_700_000_000 * 10**9
ALL = ObserveFlows(rate=50_000)


def unix_ns() -> int:
    return START + int(now() * 1e9)


class FakeNode:
    """Agent without a kernel; ``meanwhile`` flows come after each answer about the past."""

    def __init__(self, broker: Broker, name: str, capacity: int) -> None:
        self.name, self.bus = NodeName(name), broker.bus()
        self.skew_ns = self.meanwhile = 0
        self.recent = RecentFlows(capacity, now, run := AgentRun(unix_ns(), is_first=True))
        self.observers = Observers(self.bus, self.name, lambda: (0, 0), now, lambda: unix_ns() + self.skew_ns)
        self.observers.recent, self.observers.agent_run = self.recent.flows, run
        self.events = EventSubsystem(self.bus, self.name)
        self.seen: list[Flow] = []
        self.answer_seconds = 0.001
        self.hangs = False
        self.delay_seconds = 0.2

    def restart(self) -> None:
        """Forget the ring and the observers, as a new agent process does."""
        self.recent = RecentFlows(self.recent.state().capacity, now, run := AgentRun(unix_ns()))
        self.observers.recent, self.observers.agent_run = self.recent.flows, run
        self.observers.streams().clear()
        self.observers._lapsed.clear()

    def see(self, count: int = 1, like: Flow = DROP, **fields: Any) -> list[Flow]:
        first = self.recent.state().seen + 1
        flows = [
            replace(like, **{"node": self.name, "time_ns": unix_ns() + self.skew_ns + at, "sequence": at, **fields})
            for at in range(first, first + count)
        ]
        self.seen += flows
        self.recent.add(flows)
        list(self.observers.offer(flows))
        return flows

    async def run(self) -> None:
        calls: Calls = {
            "flows": (RecallFlows, self._recall),
            "flow-status": (Empty, self._status),
            **self.events.calls(),
        }
        loops = (loop() for loop in self.events.loops().values())
        await asyncio.gather(serve_node(self.bus, self.name, calls), self.observers.run(), self._publish(), *loops)

    async def _publish(self) -> None:
        while True:
            await asyncio.sleep(self.delay_seconds)
            self.see(0)
            for stream, batch in self.observers.take_batches():
                if self.bus.connected and not self.hangs:
                    await self.bus.publish(
                        self.bus.subjects.flow(stream, self.name), self.observers.encode(stream, batch)
                    )

    async def _recall(self, request: RecallFlows) -> RecalledFlows:
        await asyncio.sleep(3600 if self.hangs else self.answer_seconds)
        answer = await run_sliced(self.recent.query_flows(request))
        self.see(self.meanwhile)
        return replace(answer, ring=replace(answer.ring, now_ns=unix_ns() + self.skew_ns + answer.ring.seen))

    async def _status(self, _: Empty) -> FlowStatus:
        return self.recent.status("1.2.3")


class Nodes(list[FakeNode]):
    """Three nodes, ipam's tables of them, and a relay."""

    def __init__(self, capacity: int) -> None:
        self.broker = Broker()
        super().__init__(FakeNode(self.broker, f"node{number}", capacity) for number in (1, 2, 3))
        self.rows = {
            node.name: Node(node.name, f"192.0.2.{at}", labels=(f"node:zone={at}",)) for at, node in enumerate(self, 1)
        }
        self.stale: set[NodeName] = set()
        self.bus = self.broker.bus()
        self.relay = Relay(ClusterAgents(self.bus, lambda: self.rows, lambda: self.stale), unix_ns)

    async def ask(self, wanted: ObserveFlows = ALL, **query: Any) -> list[Item]:
        return [item async for item in self.relay.flows(FlowQuery(wanted, **query))]

    @asynccontextmanager
    async def following(self, wanted: ObserveFlows = ALL, **query: Any) -> AsyncIterator[list[Item]]:
        """Yield a list to which items are added as they come."""
        found: list[Item] = []

        async def collect() -> None:
            async with aclosing(self.relay.flows(FlowQuery(wanted, follow=True, **query))) as items:
                async for item in items:
                    found.append(item)

        async with in_background(collect()):
            await settle()
            yield found

    async def serve_history(self, since_ns: int = 1, **fields: Any) -> None:
        """Answer as a history that has all flows."""

        async def recall(request: RecallFlows) -> RecalledFlows:
            archive = RecentFlows(10**6)
            archive.add(by_time(flow for node in self for flow in node.seen if flow.time_ns >= since_ns))
            page = await run_sliced(archive.query_flows(replace(request, last=7 + len(archive.flows) // 20)))
            return replace(page, since_ns=since_ns, **{"gaps": (), **fields})

        await serve(self.broker.bus(), "hubble", {"flows": (RecallFlows, recall)})


@asynccontextmanager
async def running_nodes(capacity: int = 4096) -> AsyncIterator[Nodes]:
    nodes = Nodes(capacity)
    async with AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(in_background(node.run()))
        await settle()
        yield nodes


def flows_of(items: Iterable[Item]) -> list[Flow]:
    return [flow for item in items if isinstance(item, list) for flow in item]


def only(kind: type[T], items: Iterable[object]) -> list[T]:
    return [item for item in items if isinstance(item, kind)]


def by_time(flows: Iterable[Flow]) -> list[Flow]:
    return sorted(flows, key=lambda flow: flow.time_ns)

"""Fake agents that register, send heartbeats, respond to requests and publish pods."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from cilia.bus import Bus
from cilia.bus.rpc.calls import serve_node
from cilia.contracts.agent import AgentState, AgentStatus
from cilia.contracts.encryption import Plan
from cilia.contracts.ipam import Heartbeat, Registered, RegisterNode
from cilia.contracts.messages import Empty
from cilia.contracts.names import node_name
from cilia.contracts.unmanaged_pods import ManagedPods
from cilia.runtime.errors import Refused, Unavailable

STALE = {"stale_seconds": "1.5"}
"""Settings of ipam under which silence soon shows."""


@dataclass
class Agent:
    """An agent that says what a test wants it to."""

    bus: Bus
    registered: Registered
    state: AgentState
    asked: int = 0

    async def status(self, _: Empty) -> AgentStatus:
        self.asked += 1
        node = self.registered.node
        return AgentStatus(node.name, self.state, "", 1, 1.0, node.ipv4, node.pod_cidrs, 0, 0, 0, bus_connected=True)

    async def beat(self) -> None:
        beat = Heartbeat(self.registered.node.name, self.registered.incarnation)
        while True:
            with suppress(Unavailable, Refused):
                await self.bus.request(self.bus.subjects.request("ipam", "heartbeat"), beat, Empty, timeout=1)
            await asyncio.sleep(0.2)


async def register(bus: Bus, name: str, number: int = 1, *, of_kubernetes: bool = True) -> Registered:
    """Enter a node, once ipam is there."""
    request = RegisterNode(node_name(name), f"192.0.2.{number}", in_kubernetes=name if of_kubernetes else "")
    async with asyncio.timeout(30):
        while True:
            with suppress(Unavailable):
                return await bus.request(bus.subjects.request("ipam", "register"), request, Registered)
            await asyncio.sleep(0.05)


@asynccontextmanager
async def agent(bus: Bus, name: str, number: int = 1, state: AgentState = AgentState.READY) -> AsyncIterator[Agent]:
    """Run the agent of a Node for the block."""
    found = Agent(bus, await register(bus, name, number), state)
    calls = {"encryption-plan": (Empty, lambda _: asyncio.sleep(0, Plan())), "status": (Empty, found.status)}
    calls["managed-pods"] = (Empty, lambda _: asyncio.sleep(0, ManagedPods(since_ns=time.time_ns())))
    tasks = [asyncio.create_task(each) for each in (found.beat(), serve_node(bus, node_name(name), calls))]
    try:
        yield found
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            with suppress(asyncio.CancelledError):
                await task

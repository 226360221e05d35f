"""Serves Hubble's API on a unix socket that only the agent's user can open. The module is imported
only if this API is enabled.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import cast

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts.agent_events import AgentEvents
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.flow_events import ObserveFlows, RecallFlows
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from cilia.flows.hubble.api import hubble_api
from cilia.flows.hubble.transport import GrpcServer
from cilia.flows.observation import ANNOUNCE_SECONDS
from cilia.flows.relay.live import Backlog, in_background
from cilia.flows.relay.relay import Relay
from cilia.runtime.errors import BadConfig
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.events.log import EventLog
from services.agent.core.events.subsystem import EventSubsystem
from services.agent.core.flows.observers import Observers
from services.agent.core.flows.reader import PUBLISH_SECONDS
from services.agent.core.flows.subsystem import FlowSubsystem


class HubbleSubsystem(Subsystem):
    """Runs the gRPC server for Hubble's API on the agent's unix socket."""

    def __init__(self, config: Config, flows: FlowSubsystem, events: EventSubsystem) -> None:
        node = Node(config.node, config.ipv4, labels=tuple(config.labels))
        agent = LocalAgent(node, {**flows.calls(), **events.calls()}, flows.observers, events.log, events.bus)
        self._server = GrpcServer(hubble_api(Relay(agent), config.cluster, lambda: "", is_secure=False))
        self._path = Path(config.socket).parent / config.hubble_socket

    def loops(self) -> dict[str, Loop]:
        """Return the loop that serves."""
        return {"hubble": self._serve}

    async def _serve(self) -> None:
        try:
            await self._server.serve_unix(self._path)
        except OSError as error:
            raise BadConfig("hubble_socket", str(self._path), reason=str(error)) from error


# Feeds the agent's own Hubble API server with this node's flows directly, so that they are visible
# even without NATS.


class LocalAgent:
    """Implements :class:`cilia.flows.relay.agents.Agents` for this node only."""

    def __init__(self, node: Node, calls: Calls, observers: Observers, log: EventLog, bus: Bus) -> None:
        self.bus = bus
        self._node = node
        self._calls = calls
        self._observers = observers
        self._log = log
        self._streams = (f"local-{number}" for number in itertools.count())

    def nodes(self) -> Mapping[NodeName, Node]:
        """Return this node."""
        return {self._node.name: self._node}

    def silent(self) -> Collection[NodeName]:
        """Return no unresponsive nodes, because the local agent always responds."""
        return ()

    async def call(self, node: NodeName, call: Call[Q, R], request: Q) -> R:
        """Call the agent's request handler directly, without the bus."""
        return cast(R, await self._calls[call.name][1](request))

    async def history(self, request: RecallFlows) -> None:
        """Return None, because a node stores only its recent flows."""

    @asynccontextmanager
    async def observe(self, wanted: ObserveFlows) -> AsyncIterator[Backlog]:
        """Subscribe to flows for the duration of the ``async with`` block."""
        backlog, stream = Backlog(), next(self._streams)

        async def announce() -> None:
            while True:
                self._observers.subscribe(replace(wanted, accepts_columns=True), stream)
                await asyncio.sleep(ANNOUNCE_SECONDS)

        self._observers.local[stream] = partial(backlog.put, self._node.name)
        try:
            async with in_background(announce()):
                yield backlog
        finally:
            self._observers.end_stream(stream)

    @asynccontextmanager
    async def events(self) -> AsyncIterator["asyncio.Queue[AgentEvents]"]:
        """Subscribe to agent events for the ``async with`` block. Unread events wait in the log."""
        waiting = asyncio.Queue[AgentEvents](1)

        async def follow(delivered: int) -> None:
            while True:
                await asyncio.sleep(PUBLISH_SECONDS)
                events, delivered = self._log.after(delivered), self._log.sequence
                if events:
                    await waiting.put(AgentEvents(self._node.name, events))

        async with in_background(follow(self._log.sequence)):
            yield waiting

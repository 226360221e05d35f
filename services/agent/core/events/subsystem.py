"""Event subsystem: publishes agent events as they happen, and returns recent ones on request."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts.agent_events import AGENT_EVENTS, AgentEventKind, AgentEvents, RecallEvents
from cilia.contracts.ids import NodeName
from cilia.runtime.diagnostics.metrics import Metrics, counter
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.subsystem import Subsystem
from services.agent.core.events.log import EventLog

BATCH_SECONDS: Final = 1.0
"""Minimum interval between messages. The first event after a quiet period is sent immediately."""


@dataclass(slots=True)
class EventCounters:
    """Counters of published and lost agent events."""

    published: int = counter("agent events published to NATS")
    lost: int = counter("agent events overwritten before they were published")


class EventSubsystem(Subsystem):
    """Owns the event log, which also serves as the queue of events to publish."""

    has_independent_loops = True

    def __init__(self, bus: Bus, node: NodeName) -> None:
        self.bus = bus
        self.counters = EventCounters()
        self.log = EventLog(node)
        self.log.add(AgentEventKind.STARTED)
        self._published = 0

    def calls(self) -> Calls:
        """Return the handler that lists recent events."""
        return AGENT_EVENTS.handled_by(self._list_events)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that publishes."""
        return {"agent events": self._run}

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the counters."""
        metrics.count("agent_events", self.counters)

    async def _list_events(self, request: RecallEvents) -> AgentEvents:
        events = tuple(event for event in self.log.after(0) if event.time_ns >= request.since_ns)
        return AgentEvents(self.log.node, events[-request.last :])

    async def _run(self) -> None:
        while True:
            await self.log.news.wait()
            while self._published < self.log.sequence:
                await self.bus.wait_connected()
                with suppress(Unavailable):  # they stay in the log for the next attempt
                    await self._publish()
                await asyncio.sleep(BATCH_SECONDS)

    async def _publish(self) -> None:
        sequence, events = self.log.sequence, self.log.after(self._published)
        batch = AgentEvents(self.log.node, events, lost=sequence - self._published - len(events))
        await self.bus.publish(self.bus.subjects.events(batch.node), msgspec.json.encode(batch))
        self._published = sequence
        self.counters.published += len(events)
        self.counters.lost += batch.lost

"""Tests that agent events are published in batches, buffered while NATS is down, and can be
queried.
"""

import asyncio

import msgspec
import pytest

from cilia.bus.rpc.calls import serve_node
from cilia.contracts.agent_events import AgentEventKind, AgentEvents, RecallEvents
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty, Message
from cilia.runtime.errors import Refused, Unavailable
from services.agent.core.events.subsystem import EventSubsystem
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time, settle
from tests.unit.agent.loops import running

NODE = NodeName("n1")


def batches(broker: Broker) -> list[AgentEvents]:
    return [msgspec.json.decode(message.data, type=AgentEvents) for message in broker.sent]


@in_fake_time
async def test_first_agent_event_is_sent_immediately_and_later_events_are_batched() -> None:
    broker = Broker()
    subsystem = EventSubsystem(broker.bus(), NODE)
    async with running(*subsystem.loops().values()):
        await settle()
        assert broker.subjects_sent() == ["events.n1"]
        for _ in range(50):
            subsystem.log.add(AgentEventKind.DRIFT)
            await asyncio.sleep(0.01)
        await asyncio.sleep(3600)
    assert [[event.kind for event in batch.events] for batch in batches(broker)] == [["started"], ["drift"] * 50]


@in_fake_time
async def test_agent_events_during_nats_outage_are_sent_later_or_counted_as_lost() -> None:
    broker = Broker()
    subsystem = EventSubsystem(bus := broker.bus(), NODE)
    bus.disconnect()
    async with running(*subsystem.loops().values()):
        for _ in range(999):
            subsystem.log.add(AgentEventKind.DRIFT)
        await asyncio.sleep(60)
        bus.reconnect()
        await asyncio.sleep(60)
    (batch,) = batches(broker)
    assert 0 < batch.lost == subsystem.counters.lost == 1000 - len(batch.events) == 1000 - subsystem.counters.published


@in_fake_time
async def test_failed_agent_event_batch_is_resent() -> None:
    def refuse_twice(_: object) -> bool:
        if len(broker.sent) <= 2:
            raise Unavailable("bus", "its buffer is full")
        return False

    broker = Broker(loses=refuse_twice)
    subsystem = EventSubsystem(broker.bus(), NODE)
    async with running(*subsystem.loops().values()):
        await asyncio.sleep(60)
    assert (len(broker.sent), subsystem.counters.published, subsystem.counters.lost) == (3, 1, 0)


@in_fake_time
async def test_agent_event_history_is_returned_in_full_or_filtered() -> None:
    subsystem = EventSubsystem(bus := Broker().bus(), NODE)
    subsystem.log.add(AgentEventKind.DRIFT)

    async def kinds(request: Message) -> list[str]:
        answer = await bus.request(bus.subjects.node(NODE, "events"), request, AgentEvents)
        return [event.kind for event in answer.events]

    async with running(lambda: serve_node(bus, NODE, subsystem.calls())):
        await settle()
        assert await kinds(Empty()) == ["started", "drift"]
        assert await kinds(RecallEvents(last=1)) == ["drift"]
        assert await kinds(RecallEvents(since_ns=2**62)) == []
        with pytest.raises(Refused, match="last"):
            await kinds(RecallEvents(last=-1))

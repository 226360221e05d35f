"""Tests that the flow event reader counts every loss, and decodes events only if they have a
consumer.
"""

import asyncio
import json
import os
from collections import deque
from collections.abc import Callable, Iterator, Sequence

import pytest

from cilia.abi.structs import EVENT, Event
from cilia.contracts.flow_events import Flow, FlowBatch, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.flows.observation import decode_batch
from cilia.kernel.datapath.ring import DrainResult
from cilia.runtime.errors import TooLarge
from services.agent.core.flows.reader import (
    BACKLOG_BYTES,
    DRAIN_BATCH,
    IDLE_SECONDS,
    PUBLISH_SECONDS,
    QUEUE_EVENTS,
    EventReader,
    Unreported,
)
from services.agent.core.flows.stream import BATCH_FLOWS
from tests.fakes.clock import in_fake_time
from tests.unit.agent.core.flows.test_naming import NAMES, event
from tests.unit.agent.scripted_bus import ScriptedBus

SHARE = 0.1
EVERYTHING = ObserveFlows(rate=1_000_000)


class FakeRing:
    """A ring buffer in memory; its descriptor becomes readable on ``wake``."""

    record_size = EVENT.size
    size_bytes = 16 * DRAIN_BATCH * EVENT.size

    def __init__(self) -> None:
        self._read, self._write = os.pipe()
        self.events: deque[Event] = deque()

    @property
    def pending_bytes(self) -> int:
        return len(self.events) * EVENT.size

    def fileno(self) -> int:
        return self._read

    def wake(self) -> None:
        os.write(self._write, b"x")

    def drain(self) -> DrainResult:
        taken = [self.events.popleft() for _ in range(min(DRAIN_BATCH, len(self.events)))]
        return DrainResult(memoryview(b"".join(each.pack() for each in taken)), len(taken), 0, 0, len(self.events))

    def close(self) -> None:
        os.close(self._read)
        os.close(self._write)


class Setting:
    """A reader over fakes."""

    def __init__(self, ring: FakeRing) -> None:
        self.ring = ring
        self.bus = ScriptedBus()
        self.lost_in_kernel = self.limited = 0
        self.now = 0.0
        self.aggregated: list[tuple[Event, Flow]] = []

    def reader(
        self,
        *,
        observed: bool = True,
        aggregate: Callable[[Event, Flow], None] | None = None,
        publishes_all: bool = False,
    ) -> EventReader:
        reader = EventReader(
            self.ring,
            self.bus.as_bus(),
            NodeName("node1"),
            NAMES,
            Unreported(lambda: self.lost_in_kernel, lambda: self.limited),
            share=SHARE,
            publishes_all=publishes_all,
            clock=lambda: self.now,
        )

        def sink(events: Sequence[Event], flows: Sequence[Flow]) -> None:
            assert aggregate is not None
            for pair in zip(events, flows, strict=True):
                aggregate(*pair)

        if aggregate:
            reader.sinks.subscribe(sink)
        if observed:
            reader.observers.subscribe(EVERYTHING)
        return reader

    def batches(self) -> list[FlowBatch]:
        assert {subject for subject, _ in self.bus.published} <= {f"cilia.v1.test.flow.node1.{EVERYTHING.stream}"}
        return [decode_batch(payload) for _, payload in self.bus.published]


@pytest.fixture
def setting() -> Iterator[Setting]:
    ring = FakeRing()
    yield Setting(ring)
    ring.close()


def events(*ports: int) -> list[Event]:
    return [event()._replace(port=(port, 80)) for port in ports]


@in_fake_time
async def test_datapath_events_are_published_in_order_as_enriched_flows(setting: Setting) -> None:
    reader = setting.reader()
    setting.ring.events.extend(events(1, 2, 3))
    assert reader.drain() == 3
    await reader.deliver_flows()
    (batch,) = setting.batches()
    assert [flow.source_port for flow in batch.flows] == [1, 2, 3]
    assert batch.flows[0].source_endpoint == "default/pod7"
    assert (reader.counters.events, reader.counters.published, reader.dropped) == (3, 3, 0)


@in_fake_time
async def test_queued_ring_buffer_reads_are_published_in_full_flow_batches(setting: Setting) -> None:
    reader = setting.reader()
    setting.ring.events.extend(events(*range(3 * DRAIN_BATCH + 5)))
    assert [reader.drain() for _ in range(5)] == [DRAIN_BATCH] * 3 + [5, 0]
    await reader.deliver_flows()
    assert [len(batch.flows) for batch in setting.batches()] == [BATCH_FLOWS, DRAIN_BATCH + 5]


@in_fake_time
async def test_flow_batch_that_the_bus_refuses_as_too_large_leaves_a_gap_in_the_offsets(setting: Setting) -> None:
    reader, errors, publish = setting.reader(), [TooLarge("flows", 2, 1)], setting.bus.publish

    async def refuse_first(subject: str, payload: bytes) -> None:
        if errors:
            raise errors.pop()
        await publish(subject, payload)

    setting.bus.publish = refuse_first
    setting.ring.events.extend(events(*range(BATCH_FLOWS + 1)))
    while reader.drain():
        pass
    await reader.deliver_flows()
    assert [(batch.offset, len(batch.flows)) for batch in setting.batches()] == [(BATCH_FLOWS, 1)]


@in_fake_time
async def test_flow_event_queue_overflow_is_counted_and_reported_in_next_batch(setting: Setting) -> None:
    reader = setting.reader()
    setting.ring.events.extend(events(*range(QUEUE_EVENTS + 2 * DRAIN_BATCH)))
    while reader.drain():
        pass
    assert reader.dropped == 2 * DRAIN_BATCH
    setting.lost_in_kernel = 7
    await reader.deliver_flows()
    batches = setting.batches()
    assert sum(len(batch.flows) for batch in batches) == QUEUE_EVENTS
    assert [batch.lost for batch in batches[:2]] == [2 * DRAIN_BATCH + 7, 0]


@in_fake_time
async def test_flow_event_losses_before_agent_start_are_not_reported(setting: Setting) -> None:
    setting.lost_in_kernel = 1000
    reader = setting.reader()
    running = asyncio.create_task(reader.run())
    await asyncio.sleep(0)
    setting.lost_in_kernel, setting.limited = 1003, 5
    setting.ring.events.extend(events(1))
    await asyncio.sleep(2 * PUBLISH_SECONDS)
    assert [(batch.lost, batch.limited) for batch in setting.batches()] == [(3, 5)]
    running.cancel()


@in_fake_time
async def test_busy_flow_reader_uses_at_most_a_tenth_of_event_loop_time(
    setting: Setting, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.thread_time", lambda: setting.now)

    def name_slowly(*_: object) -> None:
        setting.now += 1 / DRAIN_BATCH

    reader = setting.reader(aggregate=name_slowly)
    setting.ring.events.extend(events(*range(4 * DRAIN_BATCH)))
    while reader.drain():
        pass
    began = asyncio.get_running_loop().time()
    await reader.deliver_flows()
    rested = asyncio.get_running_loop().time() - began
    assert rested == pytest.approx(3 * (1 / SHARE - 1))


@in_fake_time
async def test_agent_status_reports_lost_flow_events_by_cause(setting: Setting) -> None:
    reader = setting.reader()
    assert (reader.status().failures, reader.status().last_error) == (0, "")
    setting.lost_in_kernel, setting.limited = 2, 40
    status = reader.status()
    assert status.failures == 42
    assert status.last_error == "40 over the pod or node rate limit, 2 lost in the full ring buffer"


@in_fake_time
async def test_flows_are_aggregated_while_nats_is_down(setting: Setting) -> None:
    reader = setting.reader(aggregate=lambda *pair: setting.aggregated.append(pair))
    setting.bus.connected = False
    setting.ring.events.extend(events(1, 2))
    reader.drain()
    await reader.deliver_flows()
    assert setting.batches() == []
    assert [flow.source_port for _, flow in setting.aggregated] == [1, 2]


@in_fake_time
async def test_failed_flow_batch_is_not_counted_as_published(setting: Setting) -> None:
    reader = setting.reader()
    setting.bus.refuses_publishing = True
    setting.ring.events.extend(events(1))
    reader.drain()
    await reader.deliver_flows()
    assert reader.counters.published == 0


@in_fake_time
async def test_flow_events_without_consumer_are_counted_but_not_decoded(setting: Setting) -> None:
    reader = setting.reader(observed=False)
    running = asyncio.create_task(reader.run())
    setting.ring.events.extend(events(1, 2))
    await asyncio.sleep(2 * IDLE_SECONDS)
    assert reader.counters.events == 2
    assert setting.batches() == []
    assert not reader.status().pending
    running.cancel()


@in_fake_time
async def test_flows_without_subscriber_are_aggregated_but_not_streamed(setting: Setting) -> None:
    reader = setting.reader(observed=False, aggregate=lambda *pair: setting.aggregated.append(pair))
    setting.ring.events.extend(events(1, 2))
    reader.drain()
    await reader.deliver_flows()
    assert len(setting.aggregated) == 2
    assert setting.batches() == []


@in_fake_time
async def test_flow_event_reader_polls_periodically_and_wakes_early_on_backlog(setting: Setting) -> None:
    reader = setting.reader()
    running = asyncio.create_task(reader.run())
    await asyncio.sleep(0)
    setting.ring.events.extend(events(1))
    await asyncio.sleep(1.5 * PUBLISH_SECONDS)
    assert len(setting.batches()) == 1
    setting.ring.events.extend(events(4 * DRAIN_BATCH))
    setting.ring.wake()
    for _ in range(8):
        await asyncio.sleep(0)
    assert setting.ring.pending_bytes < BACKLOG_BYTES
    running.cancel()


@in_fake_time
async def test_idle_flow_reader_does_not_poll_until_ring_buffer_signals(setting: Setting) -> None:
    running = asyncio.create_task(setting.reader(observed=False).run())
    await asyncio.sleep(2)
    setting.ring.events.extend(events(1))
    await asyncio.sleep(5)
    assert setting.ring.events
    setting.ring.wake()
    await asyncio.sleep(2 * IDLE_SECONDS)
    assert not setting.ring.events
    running.cancel()


@in_fake_time
async def test_flow_ring_buffer_is_fully_drained_in_one_round(
    setting: Setting, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.thread_time", lambda: 0.0)  # else a collection of garbage earns a rest
    reader = setting.reader()
    setting.ring.events.extend(events(*range(5 * DRAIN_BATCH)))
    running = asyncio.create_task(reader.run())
    await asyncio.sleep(1.5 * PUBLISH_SECONDS)
    assert reader.counters.published == 5 * DRAIN_BATCH
    running.cancel()


@in_fake_time
async def test_publish_all_flows_setting_sends_json_even_without_subscriber(setting: Setting) -> None:
    setting.lost_in_kernel = 5
    reader = setting.reader(observed=False, publishes_all=True)
    setting.lost_in_kernel += 2
    setting.ring.events.extend(events(*range(1, DRAIN_BATCH + 2)))
    while reader.drain():
        await reader.deliver_flows()
    assert {subject for subject, _ in setting.bus.published} == {"cilia.v1.test.flow.node1"}
    batches = [json.loads(payload) for _, payload in setting.bus.published]
    assert [(len(batch["flows"]), batch["lost"]) for batch in batches] == [(DRAIN_BATCH, 2), (1, 0)]


@in_fake_time
async def test_warning_of_omitted_flow_events_ends_and_keeps_the_total(setting: Setting) -> None:
    setting.limited = 5  # counted by the previous agent
    reader = setting.reader()
    running = asyncio.create_task(reader.run())
    assert reader.status().is_quiet
    setting.limited = 40
    await asyncio.sleep(2 * IDLE_SECONDS)
    setting.now += 45
    assert (reader.status().failures, reader.status().is_quiet) == (40, True)
    setting.limited = 41
    assert not reader.status().is_quiet
    running.cancel()


@in_fake_time
async def test_named_stream_has_each_flow_once_in_uncompressed_json(setting: Setting) -> None:
    reader = setting.reader()
    reader.observers.subscribe(ObserveFlows(name="mine"))
    setting.ring.events.extend(events(*range(1, 201)))
    reader.drain()
    await reader.deliver_flows()
    own = [json.loads(data) for subject, data in setting.bus.published if subject.endswith(".flow.node1.json-mine")]
    assert [flow["sequence"] for batch in own for flow in batch["flows"]] == [*range(1, 201)]

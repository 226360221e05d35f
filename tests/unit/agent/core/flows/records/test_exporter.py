"""Tests exporting connection records to changing subscribers, each with its own interval."""

import asyncio
import itertools
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from cilia.abi.enums import CtState
from cilia.abi.structs import Event
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, ObserveFlows, Totals
from cilia.contracts.ids import NodeName
from cilia.flows.relay.live import in_background
from cilia.kernel.datapath.clock import UnixClock
from services.agent.core.flows.namer import EventNamer
from services.agent.core.flows.observers import Observers
from services.agent.core.flows.records import exporter, meter
from services.agent.core.flows.records.meter import TrafficMeter
from tests.fakes.clock import in_fake_time, now
from tests.unit.agent.core.flows.records.table import Table, ticks
from tests.unit.agent.core.flows.test_naming import NAMES
from tests.unit.agent.scripted_bus import ScriptedBus

NODE = NodeName("node1")


@pytest.fixture(autouse=True)
def clocks(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clocks = SimpleNamespace(time=now, time_ns=lambda: int(now() * 1e9), monotonic=now, thread_time=lambda: 0.0)
    monkeypatch.setattr(exporter, "time", clocks)
    return clocks


class Node(Table):
    def __init__(self) -> None:
        super().__init__()
        self.observers = Observers(ScriptedBus().as_bus(), NODE, lambda: (0, 0), now)
        self.records = defaultdict[str, list[Flow]](list)
        self.skipped = 0

    def observe(self, period: float, rate: int = 1000) -> list[Flow]:
        wanted = ObserveFlows(records_seconds=period, seconds=30, rate=rate)
        self.observers.subscribe(wanted)
        return self.records[wanted.stream]

    async def go_on(self, seconds: int, sending: int = 0) -> None:
        for _ in range(seconds):
            await asyncio.sleep(0.4)
            if sending:
                self.send(1, sending, now())
            await asyncio.sleep(0.6)
            for stream, batch in self.observers.take_batches():
                self.records[stream] += batch.flows
                self.skipped += batch.skipped


@asynccontextmanager
async def running() -> AsyncIterator[Node]:
    async def name(events: Sequence[Event]) -> list[Flow]:
        return (
            await EventNamer(NODE, NAMES, now).name(
                b"".join(map(Event.pack, events)), itertools.repeat(0), UnixClock.now()
            )
        )[1]

    node = Node()
    records = exporter.RecordExporter(node.observers, name, batches=node.batches, clock_ticks=lambda: ticks(now()))
    async with in_background(records.run()):
        await asyncio.sleep(0.1)
        yield node


def sizes(records: list[Flow]) -> list[int]:
    return [each.bytes for each in records]


@in_fake_time
async def test_conntrack_is_scanned_only_while_connection_stats_have_subscribers() -> None:
    async with running() as node:
        others = node.observe(0), node.observe(-1)
        await node.go_on(10, 100)
        assert node.scans == 0
        node.observe(1e-9)
        await node.go_on(100, 100)
        assert (node.scans, others) == (31, ([], []))
        again = node.observe(2)
        await node.go_on(2, 100)
        assert sizes(again) == [200]


@in_fake_time
async def test_connection_stats_subscriber_gets_byte_counts_for_its_own_interval() -> None:
    async with running() as node:
        node.send(1, 10**9, -60)
        slow = node.observe(10)
        await node.go_on(4, 100)
        fast = node.observe(1)
        await node.go_on(16, 100)
    assert (sizes(slow), sizes(fast)) == ([1000] * 2, [100] * 16)


@in_fake_time
async def test_connection_close_is_reported_before_stats_interval_ends() -> None:
    async with running() as node:
        records = node.observe(1e300)
        await node.go_on(3, 100)
        node.send(1, 60, 3.5, CtState.RESET)
        await node.go_on(3)
    (record,) = records
    assert (record.kind, record.direction, record.bytes) == (FlowKind.RECORD, Direction.INGRESS, 360)
    assert (record.source, record.source_port, record.source_identity) == ("10.0.0.2", 1, 301)
    assert record.totals == Totals(4, 360, 0, 0, 3000, has_ended=True)


@in_fake_time
async def test_legacy_conntrack_entry_reports_bytes_without_duration() -> None:
    async with running() as node:
        node.send(1, 5000, 0)
        node.entries[1] = node.entries[1]._replace(started=0)
        records = node.observe(1)
        await node.go_on(1, 100)
    assert [(each.bytes, each.totals) for each in records] == [(100, Totals(2, 5100, 0, 0, 0, has_ended=False))]


@in_fake_time
async def test_connection_stats_export_over_limit_keeps_largest_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exporter, "TrafficMeter", lambda since: TrafficMeter(since, limit=8))
    async with running() as node:
        records = node.observe(1, rate=2)
        for port in range(1, 11):
            node.send(port, port, now())
        await node.go_on(1)
    assert sizes(records) == [8, 7]
    assert node.skipped >= 8


@in_fake_time
async def test_full_connection_stats_backlog_is_flushed_early_despite_failed_scan(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(meter, "MAX_READINGS", 4)
    async with running() as node:
        records = node.observe(60)
        await node.go_on(1)
        for port in range(1, 11):
            node.send(port, port, now())
        node.breaks_at = 3
        await node.go_on(10)
    assert sizes(records) == [4, 3, 2, 1, 8, 7, 6, 5]


@in_fake_time
async def test_expensive_conntrack_scans_run_less_often(clocks: SimpleNamespace) -> None:
    async with running() as node:
        clocks.thread_time = lambda: node.scans * 1.0
        node.observe(1)
        await node.go_on(25)
    assert node.scans == 3

"""Tests following live flows: the switch from past flows, clock skew, losses, and nodes joining or
leaving.
"""

import asyncio
from contextlib import aclosing

import pytest

from cilia.contracts.flow_events import FlowFilter, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from cilia.flows.relay.notifications import LiveStart, Loss, LossCause, NodeChange
from cilia.flows.relay.query import FlowQuery
from services.agent.core.flows.observers import MAX_STREAMS
from tests.fakes.clock import in_fake_time
from tests.unit.flows.relay.nodes import ALL, START, by_time, flows_of, only, running_nodes, unix_ns


@in_fake_time
async def test_live_flow_stream_starts_at_current_time() -> None:
    async with running_nodes() as nodes:
        nodes[0].see(5)
        async with nodes.following() as items:
            await asyncio.sleep(60)
            first = nodes[1].see()
            await asyncio.sleep(1)
        assert items == [LiveStart(tuple(nodes.rows)), first]
        await asyncio.sleep(ALL.seconds + 1)
        assert (nodes.relay.queries, nodes[0].observers.streams()) == (0, {})


@pytest.mark.parametrize(("number", "since_ns", "first"), [(10, 0, 44), (0, START, 1)])
@in_fake_time
async def test_switch_from_past_to_live_flows_has_no_gap_or_duplicate(number: int, since_ns: int, first: int) -> None:
    async with running_nodes() as nodes:
        nodes[0].see(50)
        nodes[0].meanwhile = 4
        async with nodes.following(number=number, since_ns=since_ns) as items:
            nodes[0].see(3)  # in the stream, and in the ring before that is read
            await asyncio.sleep(1)
            nodes[0].see(2)
            await asyncio.sleep(1)
    assert [flow.sequence for flow in flows_of(items)] == [*range(first, 60)]


@in_fake_time
async def test_live_flow_stream_sorts_flows_under_clock_skew_without_dropping_late_ones() -> None:
    async with running_nodes() as nodes:
        for node, skew_ms in zip(nodes, (-200, 0, 200), strict=True):
            node.skew_ns, node.delay_seconds = skew_ms * 10**6, 0.17 - skew_ms / 10**4
            node.see(50)
        async with nodes.following(number=150) as items:
            await asyncio.sleep(0.01)
            assert len(flows_of(items)) == 150
            await asyncio.sleep(1)
            for number in range(300):
                nodes[number % 3].see()
                await asyncio.sleep(0.007)
            await asyncio.sleep(1)
            assert flows_of(items) == by_time(flow for node in nodes for flow in node.seen)
            late = nodes[0].see(time_ns=START)
            await asyncio.sleep(0.3)
            assert items[-1] == late


@in_fake_time
async def test_live_flow_stream_reports_exact_losses_once_per_second_during_burst() -> None:
    async with running_nodes() as nodes, nodes.following(ObserveFlows(rate=100)) as items:
        for _ in range(100):
            nodes[0].see(200)
            await asyncio.sleep(0.1)
        await asyncio.sleep(2.5)
        losses = only(Loss, items)
        assert len(losses) <= 12
        assert sum(loss.count for loss in losses) == nodes.relay.counters.skipped == 20_000 - len(flows_of(items))
        calm = nodes[0].see(90)
        await asyncio.sleep(1)
        assert items[-1] == calm


@in_fake_time
async def test_stalled_flow_stream_reader_gets_exact_count_of_lost_flows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.flows.relay.live.BACKLOG_BYTES", 10_000)
    async with running_nodes(10) as nodes, aclosing(nodes.relay.flows(FlowQuery(ALL, follow=True))) as coming:
        items = [await anext(coming)]
        for _ in range(50):
            nodes[0].see(100)
            await asyncio.sleep(0.2)
        while nodes[0].seen[-1] not in flows_of(items[-1:]):
            items.append(await anext(coming))
    (loss,) = only(Loss, items)
    assert 3000 < loss.count == 5000 - len(flows_of(items))


@in_fake_time
async def test_flows_dropped_by_nats_count_as_lost_if_also_gone_from_ring_buffer() -> None:
    async with running_nodes(1) as nodes, nodes.following() as items:
        for count in (1, 7, 1):
            nodes[0].hangs = count == 7
            nodes[0].see(count)
            await asyncio.sleep(1)
    assert only(Loss, items) == [Loss(nodes[0].name, LossCause.LOST, 7)]


@in_fake_time
async def test_live_flow_stream_reports_each_node_state_change_once() -> None:
    async with running_nodes() as nodes, nodes.following() as items:
        nodes.stale = {nodes[0].name, nodes[1].name}
        await asyncio.sleep(30)
        nodes.stale = set()
        del nodes.rows[nodes[1].name]
        nodes.rows[NodeName("node4")] = Node(NodeName("node4"), "")
        await asyncio.sleep(30)
        nodes.bus.disconnect()
        await asyncio.sleep(30)
    assert [" ".join((each.state, *each.nodes)) for each in only(NodeChange, items)] == [
        "unavailable node1 node2",
        "connected node1 node4",
        "gone node2",
        "unavailable node1 node3 node4",
    ]


@in_fake_time
async def test_node_reports_busy_only_while_at_its_limit_of_flow_observers() -> None:
    async with running_nodes() as nodes:
        for number in range(MAX_STREAMS):
            nodes[0].observers.subscribe(ObserveFlows((FlowFilter(protocols=(number,)),)))
        async with nodes.following() as items:
            await asyncio.sleep(12)
            flows = nodes[0].see()
            await asyncio.sleep(1)
    assert [each.state for each in only(NodeChange, items)] == ["busy", "connected"]
    assert flows_of(items) == flows


@in_fake_time
async def test_live_flow_stream_stops_at_requested_end_time() -> None:
    async with running_nodes() as nodes, nodes.following(until_ns=unix_ns() + 10**9) as items:
        for _ in range(5):
            nodes[0].see()
            await asyncio.sleep(0.6)
        assert (flows_of(items), nodes.relay.queries) == (nodes[0].seen[:2], 0)


@pytest.mark.parametrize(("capacity", "lost"), [(100, 0), (10, 24)])
@in_fake_time
async def test_live_flow_stream_backfills_from_ring_buffer_of_reconnected_node(capacity: int, lost: int) -> None:
    async with running_nodes(capacity) as nodes, nodes.following() as items:
        nodes[0].see(3)
        await asyncio.sleep(1)
        nodes[0].bus.disconnect()
        nodes[0].see(4)  # sent into the void
        await asyncio.sleep(20)
        nodes[0].see(30)  # its observers are forgotten by now
        nodes[0].bus.reconnect()
        await asyncio.sleep(3)
    assert flows_of(items) == nodes[0].seen[:3] + nodes[0].seen[3 + lost :]
    assert sum(loss.count for loss in only(Loss, items)) == lost


@in_fake_time
async def test_node_joining_live_flow_stream_late_sends_flows_since_stream_start() -> None:
    async with running_nodes() as nodes:
        nodes[0].bus.disconnect()
        nodes[0].see(3)
        await asyncio.sleep(1)
        async with nodes.following() as items:
            await asyncio.sleep(0.5)
            meanwhile = nodes[0].see(5)
            nodes[0].bus.reconnect()
            await asyncio.sleep(2)
    assert items[1:] == [meanwhile]


@in_fake_time
async def test_flow_ring_buffer_losses_before_subscription_are_not_reported() -> None:
    async with running_nodes(10) as nodes:
        nodes[0].bus.disconnect()
        nodes[0].see(1000)
        await asyncio.sleep(1)
        async with nodes.following() as items:
            await asyncio.sleep(0.5)
            nodes[0].see(11)
            nodes[0].bus.reconnect()
            await asyncio.sleep(2)
    assert [loss.count for loss in only(Loss, items)] == [1]


@in_fake_time
async def test_followers_get_all_flows_while_an_observer_without_columns_joins_their_stream() -> None:
    async with running_nodes() as nodes, nodes.following() as items:
        await asyncio.sleep(1)
        payloads = []
        await nodes.bus.subscribe_inline(nodes.bus.subjects.flow(ALL.stream), lambda each: payloads.append(each.data))
        for _ in range(2):
            nodes[0].see(200)
            await asyncio.sleep(1)
            await nodes.bus.publish(nodes.bus.subjects.observe(), b"{}")
            await asyncio.sleep(1)
    assert [each[:1] for each in payloads] == [b"{", b"x"]  # columns, and then zlib
    assert items == [LiveStart(tuple(nodes.rows)), nodes[0].seen[:200], nodes[0].seen[200:]]

"""Tests following live flows: the switch from past flows, clock skew, losses, and nodes joining or
leaving.
"""

import asyncio
from contextlib import aclosing

import pytest

from cilia.contracts.flow_events import FlowFilter, ObserveFlows
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from cilia.relay.notices import Listening, Loss, LossCause, NodeNotice
from cilia.relay.query import FlowQuery
from services.agent.monitoring.flows.observers import MAX_STREAMS
from tests.fakes.clock import in_fake_time
from tests.unit.relay.nodes import ALL, START, by_time, flows_of, only, running_nodes, unix_ns


@in_fake_time
async def test_following_begins_with_now_and_waits_for_the_first_flow() -> None:
    async with running_nodes() as nodes:
        nodes[0].see(5)
        async with nodes.following() as items:
            await asyncio.sleep(60)
            first = nodes[1].see()
            await asyncio.sleep(1)
        assert items == [Listening(tuple(nodes.rows)), first]
        await asyncio.sleep(ALL.seconds + 1)
        assert (nodes.relay.queries, nodes[0].observers.streams()) == (0, {})


@pytest.mark.parametrize(("number", "since_ns", "first"), [(10, 0, 44), (0, START, 1)])
@in_fake_time
async def test_at_the_seam_with_the_past_no_flow_is_missing_and_none_twice(
    number: int, since_ns: int, first: int
) -> None:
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
async def test_old_flows_leave_at_once_new_ones_sorted_under_skew_and_a_late_one_all_the_same() -> None:
    async with running_nodes() as nodes:
        for node, skew_ms in zip(nodes, (-200, 0, 200), strict=True):
            node.skew_ns, node.pause_seconds = skew_ms * 10**6, 0.17 - skew_ms / 10**4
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
async def test_a_peak_is_one_loss_a_second_with_the_true_count_and_is_over_at_once() -> None:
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
async def test_a_reader_that_stalls_is_told_exactly_what_he_missed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.relay.live.BACKLOG_BYTES", 10_000)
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
async def test_flows_that_the_bus_loses_are_counted_if_the_ring_has_lost_them_too() -> None:
    async with running_nodes(1) as nodes, nodes.following() as items:
        for count in (1, 7, 1):
            nodes[0].hangs = count == 7
            nodes[0].see(count)
            await asyncio.sleep(1)
    assert only(Loss, items) == [Loss(nodes[0].name, LossCause.LOST, 7)]


@in_fake_time
async def test_nodes_that_fall_silent_return_join_and_go_are_said_once() -> None:
    async with running_nodes() as nodes, nodes.following() as items:
        nodes.stale = {nodes[0].name, nodes[1].name}
        await asyncio.sleep(30)
        nodes.stale = set()
        del nodes.rows[nodes[1].name]
        nodes.rows[NodeName("node4")] = Node(NodeName("node4"), "")
        await asyncio.sleep(30)
        nodes.bus.disconnect()
        await asyncio.sleep(30)
    assert [" ".join((each.state, *each.nodes)) for each in only(NodeNotice, items)] == [
        "unavailable node1 node2",
        "connected node1 node4",
        "gone node2",
        "unavailable node1 node3 node4",
    ]


@in_fake_time
async def test_a_node_with_too_many_observers_says_so_and_serves_when_there_is_room() -> None:
    async with running_nodes() as nodes:
        for number in range(MAX_STREAMS):
            nodes[0].observers.hear(ObserveFlows((FlowFilter(protocols=(number,)),)))
        async with nodes.following() as items:
            await asyncio.sleep(12)
            flows = nodes[0].see()
            await asyncio.sleep(1)
    assert [each.state for each in only(NodeNotice, items)] == ["busy", "connected"]
    assert flows_of(items) == flows


@in_fake_time
async def test_following_until_a_time_ends_then() -> None:
    async with running_nodes() as nodes, nodes.following(until_ns=unix_ns() + 10**9) as items:
        for _ in range(5):
            nodes[0].see()
            await asyncio.sleep(0.6)
        assert (flows_of(items), nodes.relay.queries) == (nodes[0].seen[:2], 0)


@pytest.mark.parametrize(("capacity", "lost"), [(100, 0), (10, 24)])
@in_fake_time
async def test_a_node_that_was_cut_off_makes_up_from_its_ring_and_counts_the_rest(capacity: int, lost: int) -> None:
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
async def test_a_node_that_hears_of_an_observer_late_sends_what_came_since_he_began() -> None:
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
async def test_what_a_ring_lost_before_the_observer_came_is_no_loss_of_his() -> None:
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

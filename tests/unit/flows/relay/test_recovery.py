"""Tests that a live stream recovers missed flows from agents' buffers, once and in order, or counts
them.
"""

import asyncio
from contextlib import aclosing
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import FlowBatch, FlowFilter, ObserveFlows, PeerFilter
from cilia.flows.observation import encode_batch
from cilia.flows.relay.agents import ClusterAgents
from cilia.flows.relay.live import Backlog, observe
from cilia.flows.relay.notifications import Item, Loss, LossCause
from cilia.flows.relay.query import FlowQuery
from cilia.flows.relay.recovery import observe_with_recovery
from cilia.flows.relay.relay import Relay
from tests.fakes.clock import in_fake_time
from tests.unit.cli.commands.samples import DROP, NODE1
from tests.unit.flows.relay.nodes import ALL, Nodes, flows_of, only, running_nodes, unix_ns

PORT_7 = ObserveFlows((FlowFilter(destination=PeerFilter(ports=(7,))),))


def lost(items: list[Item]) -> int:
    return sum(loss.count for loss in only(Loss, items))


def requests(nodes: Nodes) -> list[str]:
    return [subject for subject in nodes.broker.subjects_sent() if subject.endswith(".flows")]


async def miss(nodes: Nodes, count: int, **fields: Any) -> None:
    """Disconnect the relay while node1 sends flows."""
    nodes.bus.disconnect()
    await asyncio.sleep(0.5)
    nodes[0].see(count, **fields)
    await asyncio.sleep(2)
    nodes.bus.reconnect()


@pytest.mark.parametrize("earlier", [0, 3])
@pytest.mark.parametrize("seconds", [1, 30])
@pytest.mark.parametrize("cut", ["relay", "agent", "relay agent", "agent relay"])
@in_fake_time
async def test_idle_live_flow_stream_recovers_missed_flows(cut: str, seconds: int, earlier: int) -> None:
    async with running_nodes() as nodes:
        nodes[0].see(5, destination_port=7)
        await asyncio.sleep(1)
        buses = [nodes.bus if name == "relay" else nodes[0].bus for name in cut.split()]
        async with nodes.following(PORT_7) as items:
            await asyncio.sleep(0.1)
            expected = nodes[0].see(earlier, destination_port=7)
            await asyncio.sleep(1)
            for bus in buses:
                bus.disconnect()
            for _ in range(seconds):
                expected += nodes[0].see(2, destination_port=7)
                nodes[0].see(3)
                await asyncio.sleep(1)
            for bus in buses:
                bus.reconnect()
                await asyncio.sleep(1.5)
            await asyncio.sleep(1)
    assert (flows_of(items), lost(items)) == (expected, 0)
    assert requests(nodes) == ["node.node1.flows"], "nodes without a gap are not asked"


@pytest.mark.parametrize("seed", range(20))
@in_fake_time
async def test_readers_of_shared_flow_stream_get_each_flow_once_under_random_outages(
    seed: int, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG", "cilia.flows.relay.recovery")
    random = Random(seed)
    async with running_nodes() as nodes, nodes.following() as first:
        other = nodes.broker.bus()
        nodes.relay = Relay(ClusterAgents(other, lambda: nodes.rows, set), unix_ns)
        await asyncio.sleep(10)
        buses = [nodes.bus, other, nodes[0].bus]
        async with nodes.following() as second:
            for _ in range(12):
                cut = random.sample(buses, random.randint(1, 3))
                for step in (*(bus.disconnect for bus in cut), *(bus.reconnect for bus in cut)):
                    step()
                    await asyncio.sleep(random.choice([0.05, 0.7, 7]))
                    nodes[0].see(random.choice([0, 1, 20]))
            await asyncio.sleep(10)
    for items in (first, second):
        sequences = [flow.sequence for flow in flows_of(items)]
        assert sequences == sorted(set(sequences))
        assert len(sequences) + lost(items) == len(nodes[0].seen)
        assert not lost(items) or caplog.text.count("failed to fetch") >= 2, "the node was cut off again"


@in_fake_time
async def test_joining_idle_flow_stream_causes_no_recovery_requests_or_extra_messages() -> None:
    async with running_nodes() as nodes, observe(nodes.broker.bus(), ALL):
        await asyncio.sleep(1)
        nodes[0].see(5)
        await asyncio.sleep(1)
        async with nodes.following() as items:
            later = nodes[0].see()
            await asyncio.sleep(60)
    assert (flows_of(items), requests(nodes)) == (later, [])
    assert sum(subject.startswith("flow.") for subject in nodes.broker.subjects_sent()) == 2


@pytest.mark.parametrize("earlier", [0, 1])
@pytest.mark.parametrize("hours", [-1, 0, 1])
@in_fake_time
async def test_flows_overwritten_in_ring_buffer_count_as_lost_regardless_of_node_clock(
    hours: int, earlier: int
) -> None:
    async with running_nodes(10) as nodes:
        nodes[0].skew_ns = hours * 3600 * 10**9
        async with nodes.following() as items:
            before = nodes[0].see(earlier)
            await asyncio.sleep(1)
            await miss(nodes, 25)
            await asyncio.sleep(3)
    assert (flows_of(items), lost(items)) == (before + nodes[0].seen[-10:], 15)


@in_fake_time
async def test_recovery_of_missed_flows_respects_stream_rate_limit() -> None:
    async with running_nodes() as nodes, nodes.following(ObserveFlows(rate=10)) as items:
        nodes[0].see()
        await asyncio.sleep(1)
        await miss(nodes, 25)
        await asyncio.sleep(3)
    assert (len(flows_of(items)), only(Loss, items)) == (11, [Loss(NODE1, LossCause.SKIPPED, 15)])


@in_fake_time
async def test_flow_stream_reports_loss_if_agent_restarts_during_outage() -> None:
    async with running_nodes() as nodes, nodes.following() as items:
        expected = nodes[0].see(3)
        await asyncio.sleep(1.1)
        await miss(nodes, 5)
        nodes[0].restart()
        expected += nodes[0].see(2)
        await asyncio.sleep(3)
    assert (flows_of(items), lost(items)) == (expected, 1)


@in_fake_time
async def test_a_node_that_does_not_return_missed_flows_delays_no_other_node() -> None:
    async with running_nodes() as nodes, nodes.following() as items:
        expected = nodes[0].see()
        await asyncio.sleep(1)
        nodes[0].answer_seconds = 3600
        await miss(nodes, 5)
        await asyncio.sleep(2)
        held, other = nodes[0].see(), nodes[1].see()
        await asyncio.sleep(1)
        assert flows_of(items) == expected + other
        await asyncio.sleep(10)
    assert (flows_of(items), lost(items)) == (expected + other + held, 5)


@in_fake_time
async def test_stalled_flow_stream_reader_recovers_flows_dropped_from_its_queue(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("cilia.flows.relay.live.BACKLOG_BYTES", 10_000)
    async with running_nodes() as nodes, aclosing(nodes.relay.flows(FlowQuery(ALL, follow=True))) as coming:
        items = [await anext(coming)]
        for _ in range(30):
            await asyncio.sleep(0.2)
            nodes[0].see(100)
        while nodes[0].seen[-1] not in flows_of(items[-1:]):
            items.append(await anext(coming))
    assert (flows_of(items), lost(items)) == (nodes[0].seen, 0)
    assert requests(nodes)


@in_fake_time
async def test_live_flow_subscription_can_start_in_the_past() -> None:
    async with running_nodes() as nodes:
        for _ in range(2):
            latest = nodes[0].see(3)
            await asyncio.sleep(10)
        async with observe_with_recovery(nodes.bus, ALL, past_seconds=15) as backlog:
            batches = only(FlowBatch, [await backlog.get(1) for _ in range(10)])
    assert [flow for batch in batches for flow in batch.flows] == latest


async def test_flow_stream_counts_flows_missed_from_older_agent_release_by_offset() -> None:
    backlog = Backlog()
    for offset in (5, 9):
        backlog.put(NODE1, encode_batch(FlowBatch(NODE1, (DROP,), offset=offset)))
    assert [batch.lost for batch in only(FlowBatch, [await backlog.get(), await backlog.get()])] == [0, 3]


def test_flow_stream_name_is_same_whether_or_not_reader_requests_its_position() -> None:
    assert replace(PORT_7, wants_position=True).stream == PORT_7.stream

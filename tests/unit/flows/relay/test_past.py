"""Tests that queries for past flows return each available flow once, in order, and report gaps."""

import asyncio
from typing import Any

import pytest

from cilia.bus.rpc.calls import serve
from cilia.contracts.flow_events import (
    Flow,
    FlowFilter,
    ObserveFlows,
    PeerFilter,
    RecalledFlows,
    RecallFlows,
    RingState,
)
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Problem, ProblemCode
from cilia.flows.relay.agents import STALE_REPLY_SECONDS
from cilia.flows.relay.live import in_background
from cilia.flows.relay.notifications import Caveat, HistoryLimit, Loss, NodeChange, NodeState
from cilia.runtime.errors import Refused
from services.agent.core.flows.recent import RecentFlows
from tests.fakes.clock import in_fake_time, now
from tests.unit.flows.relay.nodes import START, FakeNode, Nodes, flows_of, only, running_nodes

RARE = ObserveFlows((FlowFilter(destination=PeerFilter(ports=(7,))),))


async def by_turns(nodes: Nodes, count: int, **fields: Any) -> list[Flow]:
    flows = []
    for number in range(count):
        await asyncio.sleep(0.1)
        flows += nodes[number % 3].see(**fields)
    return flows


@in_fake_time
async def test_flow_queries_for_newest_oldest_or_time_range_span_all_nodes() -> None:
    async with running_nodes() as nodes:
        flows = await by_turns(nodes, 20)
        span: dict[str, Any] = {"since_ns": flows[4].time_ns, "until_ns": flows[11].time_ns}
        assert await nodes.ask() == [flows]
        assert await nodes.ask(number=7) == [flows[-7:]]
        assert await nodes.ask(number=7, oldest_first=True) == [flows[:7]]
        assert await nodes.ask(**span) == [flows[4:12]]
        assert await nodes.ask(number=2, **span) == [flows[10:12]]


@in_fake_time
async def test_flow_query_finds_few_old_matches_behind_10000_other_flows() -> None:
    async with running_nodes() as nodes:
        rare = await by_turns(nodes, 5, destination_port=7)
        for node in nodes:
            node.see(3333)
        assert await nodes.ask(RARE, number=5) == [rare]
        assert await nodes.ask(number=5, keeps=lambda flow: flow.destination_port == 7) == [rare]


@pytest.mark.parametrize("query", [{}, {"number": 9000}, {"since_ns": START - 1}], ids=str)
@pytest.mark.parametrize("meanwhile", [1, 1000, 5000])
@in_fake_time
async def test_flow_query_during_ring_buffer_overwrite_returns_rest_with_loss_count(
    query: dict[str, Any], meanwhile: int
) -> None:
    async with running_nodes(3000) as nodes:
        nodes[0].see(4000)
        nodes[0].meanwhile = meanwhile
        items = await nodes.ask(**query)
    places = [flow.sequence for flow in flows_of(items)]
    assert places == sorted(set(places))
    assert len(places) > 500
    assert len(places) + sum(loss.count for loss in only(Loss, items)) == 3000
    assert [horizon.overwritten for horizon in only(HistoryLimit, items)] == [1000]


@in_fake_time
async def test_flow_query_reports_hung_node_once_until_it_recovers() -> None:
    async with running_nodes() as nodes:
        flows = await by_turns(nodes, 3)
        nodes[1].hangs = nodes[2].hangs = True
        without = [NodeChange(NodeState.UNAVAILABLE, (nodes[1].name, nodes[2].name)), flows[:1]]
        assert await nodes.ask() == without
        nodes.stale, began = {nodes[1].name, nodes[2].name}, now()
        assert await nodes.ask() == without
        assert now() - began == pytest.approx(STALE_REPLY_SECONDS, abs=0.01)
        for node in nodes:
            node.delay_seconds = 600
        await asyncio.sleep(3600)
        nodes[1].hangs = nodes[2].hangs = False
        assert await nodes.ask() == [flows]


@in_fake_time
async def test_flows_of_node_keep_their_order_when_its_clock_steps_back() -> None:
    async with running_nodes() as nodes:
        for hours in (0, 1, 0):
            nodes[0].skew_ns = hours * 3600 * 10**9
            await by_turns(nodes, 6)
        for items in (await nodes.ask(), await nodes.ask(number=99)):
            assert [flow for flow in flows_of(items) if flow.node == "node1"] == nodes[0].seen


@in_fake_time
async def test_node_with_fast_clock_does_not_dominate_latest_flows() -> None:
    async with running_nodes() as nodes:
        nodes[0].skew_ns = 3600 * 10**9
        flows = await by_turns(nodes, 30)
        assert await nodes.ask(number=7) == [flows[-7:]]
        assert await nodes.ask() == [flows]


@in_fake_time
async def test_flow_history_fills_in_overwritten_flows_without_duplicates() -> None:
    async with running_nodes(4) as nodes, in_background(nodes.serve_history()):
        flows = await by_turns(nodes, 30)
        nodes[1].recent = RecentFlows(4)  # its agent starts anew
        flows += await by_turns(nodes, 6)
        del nodes.rows[nodes[2].name]
        assert await nodes.ask(since_ns=START) == [flows]
        assert await nodes.ask(since_ns=START, number=25) == [flows[-25:]]
        assert len(flows_of(await nodes.ask(number=25))) == 6, "without a time, only rings"


@in_fake_time
async def test_flow_query_before_history_start_reports_start_time() -> None:
    async with running_nodes(2) as nodes:
        flows = await by_turns(nodes, 30)
        async with in_background(nodes.serve_history(flows[9].time_ns)):
            assert await nodes.ask(since_ns=START) == [flows[9:], HistoryLimit(flows[9].time_ns, tuple(nodes.rows), 0)]


@in_fake_time
async def test_query_over_flow_limit_is_truncated_with_notice(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.flows.relay.past.MAX_LAST", 5)
    async with running_nodes() as nodes:
        flows = await by_turns(nodes, 9)
        assert await nodes.ask(number=8) == [flows[4:], HistoryLimit(flows[4].time_ns, tuple(nodes.rows), 0)]


@in_fake_time
async def test_node_cannot_report_flows_for_another_node() -> None:
    async with running_nodes() as nodes:
        nodes[0].see(node="node2")
        assert [flow.node for flow in flows_of(await nodes.ask())] == ["node1"]


@in_fake_time
async def test_flow_history_error_is_reported_as_warning() -> None:
    async def refuse(_: RecallFlows) -> RecalledFlows:
        raise Refused(Problem(ProblemCode.BUSY, "the disk is broken"))

    async with (
        running_nodes() as nodes,
        in_background(serve(nodes.broker.bus(), "hubble", {"flows": (RecallFlows, refuse)})),
    ):
        flows = nodes[0].see()
        assert await nodes.ask(since_ns=START) == [
            flows,
            Caveat("failed to fetch the flow history: busy: the disk is broken"),
        ]


@in_fake_time
async def test_flow_query_marks_node_unavailable_if_its_pagination_never_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    async def endless(node: FakeNode, request: RecallFlows) -> RecalledFlows:
        await asyncio.sleep(1)
        return RecalledFlows(tuple(node.see(sequence=10**13)), 1, 0, RingState(10**12, 10**12))

    monkeypatch.setattr(FakeNode, "_recall", endless)
    async with running_nodes() as nodes, asyncio.timeout(60):
        assert await nodes.ask() == [NodeChange(NodeState.UNAVAILABLE, (node.name,)) for node in nodes]


@in_fake_time
async def test_flow_query_page_size_grows_for_one_busy_node_among_5000() -> None:
    async with running_nodes() as nodes:
        nodes.rows |= {NodeName(f"away{number}"): nodes.rows[nodes[0].name] for number in range(4997)}
        flows = nodes[0].see(4000)
        assert flows_of(await nodes.ask()) == flows
        assert nodes.broker.subjects_sent().count("node.node1.flows") < 25

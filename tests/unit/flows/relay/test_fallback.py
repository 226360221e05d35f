"""Tests that agents' flow buffers and the history fill each other's gaps, and that only flows
missing from both are reported as lost.
"""

import asyncio
from contextlib import aclosing
from typing import Any

import pytest

from cilia.bus.rpc.calls import serve
from cilia.contracts.flow_events import HistoryGap, RecalledFlows, RecallFlows
from cilia.flows.relay.live import in_background
from cilia.flows.relay.notifications import Caveat, HistoryLimit, Item, Loss, NodeChange
from cilia.flows.relay.query import FlowQuery
from tests.fakes.clock import in_fake_time
from tests.unit.cli.commands.samples import NODE1
from tests.unit.flows.relay.nodes import ALL, START, Nodes, flows_of, only, running_nodes, unix_ns

HOUR_AGO = START - 3600 * 10**9


async def read_with_pause(nodes: Nodes, *, restart: bool = False, **query: Any) -> list[Item]:
    """Read one chunk, let the ring of node1 turn over, and read the rest."""
    async with aclosing(nodes.relay.flows(FlowQuery(ALL, **query))) as coming:
        first = await anext(coming)
        await asyncio.sleep(5)
        if restart:
            nodes[0].restart()
        nodes[0].see(2500)
        return [first, *[item async for item in coming]]


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("query", [{}, {"since_ns": START, "until_ns": START + 10**9}, {"since_ns": START}], ids=str)
@in_fake_time
async def test_paused_flow_reader_gets_flows_overwritten_in_ring_buffer_from_history(
    query: dict[str, Any], restart: bool
) -> None:
    async with running_nodes(2000) as nodes, in_background(nodes.serve_history()):
        flows = nodes[0].see(2000)
        items = await read_with_pause(nodes, restart=restart, **query)
    assert flows_of(items) == flows
    assert [type(item) for item in items if not isinstance(item, list)] == [NodeChange] * restart


@pytest.mark.parametrize("gaps", [None, (HistoryGap(START + 1500, START + 1600, NODE1),)], ids=["failure", "gap"])
@in_fake_time
async def test_flows_missing_from_ring_buffer_and_history_are_counted_as_lost(gaps: tuple[HistoryGap] | None) -> None:
    async with running_nodes(2000) as nodes, in_background(nodes.serve_history(gaps=gaps)):
        nodes[0].see(2000)
        del nodes[0].seen[1500:1600]
        items = await read_with_pause(nodes, since_ns=START)
    assert (len(flows_of(items)), [loss.count for loss in only(Loss, items)]) == (1900, [100])


@pytest.mark.parametrize("event", ["none", "overwrite", "restart"])
@pytest.mark.parametrize("history", ["none", "late", "whole"])
@in_fake_time
async def test_flow_query_from_before_cluster_start_warns_only_of_real_losses(history: str, event: str) -> None:
    async with running_nodes(4) as nodes:
        nodes[0].see(3)
        await asyncio.sleep(1)
        if event == "restart":
            nodes[0].restart()
        nodes[0].see(3 if event == "overwrite" else 1)
        if history == "none":
            items = await nodes.ask(since_ns=HOUR_AGO)
        else:
            since_ns, whole = (START, (NODE1,)) if history == "whole" else (unix_ns(), ())
            async with in_background(nodes.serve_history(since_ns, whole_nodes=whole)):
                items = await nodes.ask(since_ns=HOUR_AGO)
    is_complete = event == "none" or history == "whole"
    assert (flows_of(items) == nodes[0].seen) is is_complete
    assert [horizon.nodes for horizon in only(HistoryLimit, items)] == ([] if is_complete else [(NODE1,)])


@pytest.mark.parametrize("node", ["", NODE1])
@in_fake_time
async def test_flow_history_gap_is_reported_once_ring_buffer_no_longer_covers_it(node: Any) -> None:
    async with (
        running_nodes(4) as nodes,
        in_background(nodes.serve_history(gaps=(HistoryGap(START, START + 3, node),))),
    ):
        flows = nodes[0].see(4)
        assert await nodes.ask(since_ns=START) == [flows]
        nodes[0].see(20)
        (caveat,) = only(Caveat, await nodes.ask(since_ns=START))
    assert caveat.text.startswith(f"hubble may have missed flows {'of node1 ' if node else ''}from 2023-")


@in_fake_time
async def test_flow_history_page_request_is_retried_when_replica_hangs() -> None:
    delays = [0, 3600]

    async def recall(_: RecallFlows) -> RecalledFlows:
        await asyncio.sleep(delays.pop())
        return RecalledFlows(tuple(flows), since_ns=1, gaps=())

    async with (
        running_nodes(1) as nodes,
        in_background(serve(nodes.broker.bus(), "hubble", {"flows": (RecallFlows, recall)})),
    ):
        flows = nodes[0].see(3)
        assert await nodes.ask(since_ns=START) == [flows]


@in_fake_time
async def test_flow_query_is_retried_after_connection_loss() -> None:
    async with running_nodes() as nodes:
        flows, loop = nodes[0].see(3), asyncio.get_running_loop()
        nodes[0].answer_seconds = 0.5
        loop.call_later(0.2, nodes.bus.disconnect)
        loop.call_later(1, nodes.bus.reconnect)
        assert await nodes.ask() == [flows]

"""Requests to many agents, and the summaries that replace them, over a fake bus in fake time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from msgspec import Raw, json
from nats.aio.msg import Msg

from cilia.bus.rpc.calls import Calls, serve_alone
from cilia.bus.rpc.fanout import OVERDUE_SECONDS, Fanout
from cilia.contracts.agent import AgentStatus, LoopName, LoopStatus
from cilia.contracts.calls import Call
from cilia.contracts.flow_events import AGENT_FLOW_STATUS, FlowStatus, RingState
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty, Reply
from cilia.contracts.summaries import (
    MAX_SUMMARY_BYTES,
    SMALL_CLUSTER_NODES,
    ListSummaries,
    SummarizedCall,
    SummaryPage,
    encode_summaries,
)
from cilia.contracts.tables import Node
from cilia.flows.relay.agents import ClusterAgents
from cilia.flows.relay.live import in_background
from cilia.flows.relay.node_statuses import read_namespaces, read_statuses
from cilia.runtime.errors import NoResponders, Unavailable
from services.agent.core.api.subsystem import summarize
from services.ipam.heartbeats import Summaries
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time, now, settle
from tests.unit.cli.commands.samples import NODE1, status

NAMES = [NodeName(f"n{number:03}") for number in range(300)]
HUNG, LIVE = NAMES[:150], NAMES[150:]
FLOWS = FlowStatus(RingState(seen=7), "1", 0, 0.0, ("shop",))
SUMMARIES = encode_summaries(status(NODE1), FLOWS)


@asynccontextmanager
async def cluster(summaries: Summaries | None = None) -> AsyncIterator[tuple[ClusterAgents, list[str]]]:
    """Yield agents of which half hang, and the list of the nodes that were asked."""
    bus, asked = Broker().bus(), list[str]()

    async def answer(message: Msg) -> None:
        asked.append(node := message.subject.split(".")[-2])
        if node in LIVE:
            await bus.publish(message.reply, json.encode(Reply(ok=FLOWS)))

    async def page(request: ListSummaries) -> SummaryPage:
        assert summaries
        return summaries.page(request, nodes=NAMES, stale=(), now=13)

    await bus.subscribe(bus.subjects.node(NodeName("*"), "flow-status"), answer)
    async with in_background(serve_alone(bus, "ipam", {"summaries": (ListSummaries, page)} if summaries else {})):
        await settle()
        yield ClusterAgents(bus, lambda: {name: Node(name, "") for name in NAMES}, lambda: HUNG), asked


@in_fake_time
async def test_request_to_all_agents_waits_only_one_timeout_for_all_hung_agents() -> None:
    async with cluster() as (agents, _):
        hung = await Fanout(agents.bus, AGENT_FLOW_STATUS, Empty()).gather(NAMES, 3)
        absent = await Fanout(agents.bus, Call("agent", "other", Empty, Empty), Empty()).gather(NAMES, 3)
    assert [*map(type, hung.values())] == [Unavailable] * len(HUNG) + [FlowStatus] * len(LIVE)
    assert {*map(type, absent.values())} == {NoResponders}
    assert now() == pytest.approx(3, abs=0.1)


@in_fake_time
async def test_cluster_wide_query_contacts_only_agents_without_usable_cached_summary(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("services.ipam.heartbeats.PAGE_BYTES", 2000)
    summaries = Summaries(30, now=0)
    for name in NAMES:
        summaries.store(name, SUMMARIES, now=0 if name in HUNG else 3)
    old, garbled, large = LIVE[:3]
    summaries.store(old, {}, now=3)
    summaries.store(garbled, {"flow-status": Raw(b"[]")}, now=3)
    summaries.store(large, {"flow-status": Raw(json.encode(FLOWS).rjust(MAX_SUMMARY_BYTES + 1))}, now=3)
    async with cluster(summaries) as (agents, asked):
        found = await read_statuses(agents)
    assert sorted(asked) == [*HUNG, old, garbled, large]
    assert [each and each.ring.seen for each in found.values()] == [None] * len(HUNG) + [7] * len(LIVE)
    assert now() == pytest.approx(OVERDUE_SECONDS, abs=0.1)


@in_fake_time
async def test_cluster_wide_query_contacts_all_agents_if_no_summaries_are_cached() -> None:
    async with cluster() as (agents, _):
        assert [node for node, each in (await read_statuses(agents)).items() if each] == LIVE


@in_fake_time
async def test_namespace_listing_queries_only_nodes_with_recent_heartbeats() -> None:
    async with cluster() as (agents, asked):
        assert (await read_namespaces(agents), asked) == (["shop"], LIVE)


def test_new_leader_waits_for_heartbeats_before_reporting_live_nodes_as_overdue() -> None:
    summaries, request = Summaries(30, now=100), ListSummaries(SummarizedCall.STATUS)
    assert [*summaries.page(request, nodes=NAMES, stale=HUNG, now=111).overdue] == HUNG
    assert [*summaries.page(request, nodes=NAMES, stale=HUNG, now=113).overdue] == NAMES


async def test_agent_sends_status_summary_only_in_large_cluster() -> None:
    loops = (LoopStatus(LoopName.DRIFT, 9, 0, 2, "gone"), LoopStatus(LoopName.ROUTES, 9, 0, 0))
    calls: Calls = {
        "status": (Empty, lambda _: asyncio.sleep(0, status(NODE1, loops=loops))),
        "flow-status": (Empty, lambda _: asyncio.sleep(0, FLOWS)),
    }
    assert await summarize(calls, lambda: SMALL_CLUSTER_NODES) == {}
    sent = await summarize(calls, lambda: SMALL_CLUSTER_NODES + 1)
    assert json.decode(sent["status"], type=AgentStatus) == status(NODE1, loops=loops[:1], tables=())

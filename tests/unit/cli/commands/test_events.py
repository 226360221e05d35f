"""Tests that ``cilia events`` merges the nodes' events by time and reports missing ones."""

import asyncio
import json

import pytest

from cilia.contracts.agent_events import AgentEvent, AgentEventKind, AgentEvents
from cilia.contracts.ids import NodeName
from tests.unit.cli.commands.fake_cluster import FakeCluster, FakeSession, Run
from tests.unit.cli.commands.samples import NODE1, NODE2, NODES


def events(node: NodeName, *seconds: int) -> tuple[AgentEvent, ...]:
    kind = AgentEventKind.ENDPOINT_CREATED
    return tuple(AgentEvent(at * 10**9, node, kind, "shop/web", at, ("app=web",), "identity 300") for at in seconds)


def numbers(run: Run) -> list[int]:
    return [json.loads(line)["number"] for line in run.out.splitlines()]


@pytest.fixture(autouse=True)
def past(cluster: FakeCluster) -> None:
    cluster.tables["nodes"] = NODES
    cluster.answers["node.node1.events"] = AgentEvents(NODE1, events(NODE1, 2, 4))
    cluster.answers["node.node2.events"] = AgentEvents(NODE2, events(NODE2, 3, 5))


@pytest.mark.parametrize(
    ("line", "shown"), [("get events", [2, 3, 4, 5]), ("events --last 3", [3, 4, 5]), ("events --node node2", [3, 5])]
)
def test_cilia_events_merges_events_of_all_nodes_by_time(cluster: FakeCluster, line: str, shown: list[int]) -> None:
    assert numbers(cluster.run(*line.split(), "-o", "json")) == shown


def test_cilia_events_prints_one_line_per_event_with_labels_in_wide_output(cluster: FakeCluster) -> None:
    assert cluster.run("events").table[0][1:] == ["node1", "endpoint-created", "shop/web: identity 300"]
    assert cluster.run("events", "-o", "wide").table[0][-1] == "app=web"


def test_cilia_events_reports_unresponsive_and_unknown_nodes(cluster: FakeCluster) -> None:
    del cluster.answers["node.node2.events"]
    assert cluster.run("events").err == "warning: no response from node2: their events are missing\n"
    assert cluster.run("events", "--node", "node2").code == 3
    assert "did you mean node1" in cluster.run("events", "--node", "nod1").err


def test_node_cannot_report_events_for_another_node(cluster: FakeCluster) -> None:
    cluster.answers["node.node2.events"] = AgentEvents(NODE1, events(NODE1, 9))
    assert numbers(cluster.run("events", "-o", "json")) == [2, 4]


def test_cilia_events_requests_fewer_events_per_node_in_large_cluster(cluster: FakeCluster) -> None:
    cluster.monkeypatch.setattr("cilia.flows.relay.events.MAX_PAST_EVENTS", 4)
    assert "events of node1, node2 are available only since" in cluster.run("events", "--since", "1h").err
    (request,) = cluster.messages("node.node1.events")
    assert (request.last, request.since_ns > 0) == (2, True)


def test_cilia_events_in_follow_mode_skips_duplicates_and_reports_lost_events(cluster: FakeCluster) -> None:
    async def interrupt(*_: object) -> None:
        await asyncio.sleep(9)
        raise KeyboardInterrupt

    cluster.published["cilia.v1.shop.events.*"] = [
        AgentEvents(NODE1, events(NODE1, 1, 2, 4, 6)),
        AgentEvents(NODE2, events(NODE2, 7)),
        AgentEvents(NODE1, events(NODE2, 8) + events(NODE1, 9), lost=3),
    ]
    cluster.monkeypatch.setattr(FakeSession, "watch_bus", interrupt)
    run = cluster.run("events", "--node", "node1", "--last", "2", "-f", "-o", "json")
    assert (numbers(run), run.err) == ([2, 4, 6, 9], "listening; press Ctrl-C to stop\nnode1: 3 events lost\n")

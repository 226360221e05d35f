"""Tests that the web page's cluster overview stays small at any scale and shows unhealthy nodes."""

import asyncio
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from cilia.client.status.evaluation import evaluate_status
from cilia.client.status.report import Check, Level, build_report
from cilia.client.status.responses import StatusResponses
from cilia.contracts.agent import AgentStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import WHOLE_ROW, NodeHealth, PeerHealth, Reachability
from cilia.flows.relay.live import in_background
from cilia.runtime.errors import Unavailable
from services.hubble.web import overview
from services.hubble.web.messages import Path
from tests.unit.cli.commands.samples import status
from tests.unit.hubble.web.samples import NODE


def test_web_ui_overview_of_5000_nodes_lists_unhealthy_first() -> None:
    agents = [replace(status(NODE), node=f"n{number}") for number in range(5000)]
    peers = (PeerHealth(NodeName("n999"), Reachability.UNREACHABLE, detail="no answer"), PeerHealth(NodeName("n0")))
    agents[998] = replace(agents[998], health=NodeHealth(1.0, {}, peers))
    checks = [*(Check(agent.node, Level.WARNING, "") for agent in agents), Check("z", Level.ERROR, "silent")]
    answers = {agent.node: agent for agent in agents} | {NodeName("z"): Unavailable("z", "silent")}
    found = overview.summarize(build_report(checks, agents, ""), answers, None)
    assert [row.name for row in found.nodes[:3]] == ["z", "n998", "n999"]
    assert (found.node_count, found.nodes[0].state, found.checks[0].part) == (5001, "silent", "z")
    assert len(found.nodes) == len(found.checks) == overview.MAX_ROWS
    assert found.paths == [Path("n998", "n999", False, None, "no answer")]


async def test_all_web_ui_clients_share_one_cluster_status_query(monkeypatch: pytest.MonkeyPatch) -> None:
    surveys = [StatusResponses(replicas={}, policies=None, nodes={}, agents={}, stale={}, findings={})]
    monkeypatch.setattr(overview, "collect_status", lambda _: asyncio.sleep(0, surveys.pop()))
    monkeypatch.setattr(overview, "evaluate_status", lambda *_: build_report([], [], "well"))
    session: Any = SimpleNamespace(cluster="test")
    surveyor = overview.OverviewCache(session)
    async with asyncio.timeout(30), in_background(surveyor.run()):
        assert surveys
        answers = await asyncio.gather(*(surveyor.overview() for _ in range(9)))
    assert {answer.summary for answer in answers} == {"well"}


@pytest.mark.parametrize("field", ["endpoints", "endpoints_ready", "rss_bytes", "health"])
def test_out_of_range_agent_status_value_fails_decoding(field: str) -> None:
    huge = 10**4300 - 1  # one more, and Python refuses to print it
    said = status(NODE, **{field: NodeHealth(1.0, {"reachable": huge}, ()) if field == "health" else huge})
    with pytest.raises(msgspec.ValidationError, match=field):
        msgspec.json.decode(msgspec.json.encode(said), type=AgentStatus)


def test_agent_reports_only_its_own_connectivity_matrix_row() -> None:
    health = NodeHealth(1.0, {}, (PeerHealth(NODE, Reachability.UNREACHABLE),) * 1000)
    agents = {NodeName("liar"): status(NODE, health=health), NODE: status(NODE)}
    survey = StatusResponses(replicas={}, policies=None, nodes={}, agents=agents, stale={}, findings={})
    paths = overview.summarize(evaluate_status(survey, "test"), agents, None).paths
    assert [path.source for path in paths] == ["liar"] * WHOLE_ROW

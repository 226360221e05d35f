"""Tests that pending updates for a slow web viewer stay bounded and report missing data."""

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, Totals
from cilia.flows.relay.notifications import Loss, LossCause, NodeChange, NodeState
from cilia.flows.selection import Selection
from services.hubble.web.links import MAX_LINKS
from services.hubble.web.messages import Update, Volume
from services.hubble.web.selection import read_filter
from services.hubble.web.view import MAX_ROWS, View
from tests.unit.hubble.web.samples import DENIED, LET_IN, NODE, RECORD


@pytest.fixture
def view() -> View:
    return View(read_filter(""), 0.0, counts_past=True)


def test_web_ui_caps_flow_rows_and_service_map_edges_during_flow_flood(view: View) -> None:
    view.receive([replace(DENIED, source_endpoint=f"shop/w{number}") for number in range(MAX_LINKS + 1)])
    update = view.take(0.0)
    assert (len(update.links), len(update.rows)) == (MAX_LINKS, MAX_ROWS)
    assert update.rows[-1].source.name == f"shop/w{MAX_LINKS}"
    assert "map is limited to" in update.notices[0]
    assert view.take(0.0) == Update([], [], None, update.notices)


def test_web_ui_traffic_volume_is_counted_once_and_expires(view: View) -> None:
    view.receive([RECORD, replace(RECORD, direction=Direction.EGRESS)])
    assert view.take(1.0).rows == []
    assert view.take(2.0).volumes == [Volume("shop/web", "shop/db", 2000)]
    assert view.take(4.0).volumes == [Volume("shop/web", "shop/db", 1000)]
    assert [bool(view.take(now).volumes) for now in (6.0, 8.0, 10.0, 12.0)] == [True, True, True, False]


def test_web_ui_clears_missing_flows_notice_when_node_recovers(view: View) -> None:
    view.receive(NodeChange(NodeState.UNAVAILABLE, (NODE,)))
    assert view.take(0.0).notices == ["No flows are shown from node1: the agent does not respond."]
    view.receive(NodeChange(NodeState.CONNECTED, (NODE,)))
    view.receive(Loss(NODE, LossCause.LOST, 600))
    view.receive(Loss(NODE, LossCause.LOST, 600))
    assert view.take(0.0).notices == ["Not shown: 1,200 events lost."]


@pytest.mark.parametrize(
    ("text", "is_recorded", "is_one_sided", "has_traces"),
    [
        ("", True, False, False),
        ("-n shop --to-port 5432", True, False, False),
        ("--not --pod shop/web-2", False, False, False),
        ("--from-port 40000", False, False, False),
        ("--node node1", False, True, False),
        ("--type trace", False, False, True),
    ],
)
def test_web_ui_filter_determines_whether_recorded_flows_and_traces_are_used(
    text: str, is_recorded: bool, is_one_sided: bool, has_traces: bool
) -> None:
    choice = read_filter(text)
    assert (choice.is_recorded, choice.is_one_sided) == (is_recorded, is_one_sided)
    assert Selection(choice.wanted).matches(replace(LET_IN, kind=FlowKind.TRACE)) == has_traces


@pytest.mark.parametrize("field", ["protocol", "source", "reason", "policy"])
def test_web_ui_discards_oversized_strings_sent_by_node(view: View, field: str) -> None:
    texts: list[dict[str, Any]] = [{field: "x" * length} for length in (20_000, 100_000)]
    view.receive([replace(LET_IN, source_endpoint="", **text) for text in texts])
    update = view.take(0.0)
    assert len(msgspec.json.encode(update.links)) < 2000
    assert (len(update.rows), update.notices) == (1, [f"Not shown: 1 {LossCause.SKIPPED}."])


def test_out_of_range_flow_duration_fails_decoding() -> None:
    with pytest.raises(msgspec.ValidationError, match="duration_ms"):
        msgspec.json.decode(msgspec.json.encode(replace(RECORD, totals=Totals(1, 1, 1, 1, 10**400, True))), type=Flow)

"""Tests that flows show their Service and can be filtered by it, in the CLI and Hubble's API."""

import argparse

import pytest
from msgspec.structs import replace

from cilia.cli.commands.observe.filters import add_filters
from cilia.client.flows.descriptions import describe_flow
from cilia.client.flows.filters import wanted_flows
from cilia.contracts.flow_events import ObserveFlows
from cilia.flows.hubble.filters import read_filter
from cilia.flows.hubble.flows import as_hubble
from cilia.flows.hubble.schema import message_class
from cilia.flows.selection import Selection
from services.hubble.otlp.records import to_log_record
from services.hubble.web.rows import row_of
from tests.unit.hubble.api.samples import ALLOWED, DENIED, FLOWS
from tests.unit.hubble.history.archives import ALL, flow, in_memory, joined, pages

ASKED, ANSWER = (
    replace(FLOWS[each], service="default/store", frontend="10.96.0.7", frontend_port=443) for each in "ar"
)
VIA = "via default/store (10.96.0.7:443)"


def chosen(wanted: ObserveFlows) -> list[str]:
    flows = {"asked": ASKED, "answer": ANSWER, "plain": ALLOWED}
    return [name for name, flow in flows.items() if Selection(wanted).matches(flow)]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--service store", ["asked", "answer"]),
        ("--to-service default/sto", ["asked"]),
        ("--from-service store", ["answer"]),
        ("--service shop/store", []),
        ("--service db", []),
        ("--not --service default/", ["plain"]),
    ],
)
def test_cli_filters_flows_by_service(options: str, expected: list[str]) -> None:
    add_filters(parser := argparse.ArgumentParser())
    assert chosen(wanted_flows(parser.parse_args(options.split()))) == expected


@pytest.mark.parametrize(("field", "expected"), [("destination_service", "asked"), ("source_service", "answer")])
def test_hubble_flow_sets_service_name_on_server_end_of_connection(field: str, expected: str) -> None:
    filters = read_filter(message_class("flow.FlowFilter")(**{field: ["store"]}))
    assert chosen(ObserveFlows(tuple(filters))) == [expected]
    shown = as_hubble(ASKED if expected == "asked" else ANSWER, "c")["flow"]
    assert {key: shown[key] for key in shown if "service" in key} == {field: {"name": "store", "namespace": "default"}}


@pytest.mark.parametrize(
    ("ours", "number", "name"),
    [("no-backend", 158, "SERVICE_BACKEND_NOT_FOUND"), ("source-range", 177, "DENIED_BY_LB_SRC_RANGE_CHECK")],
)
def test_service_drops_use_cilium_drop_reasons(ours: str, number: int, name: str) -> None:
    shown = as_hubble(replace(DENIED, reason=ours), "c")["flow"]
    assert (shown["drop_reason"], shown["drop_reason_desc"]) == (number, name)


def test_flow_shows_backend_service_and_frontend_in_cli_web_ui_and_export() -> None:
    assert f"-> default/db:80 {VIA} TCP" in describe_flow(ASKED)
    assert f"<- default/db:80 {VIA} TCP" in describe_flow(ANSWER)
    assert "db:80 via 10.96.0.7:443 TCP" in describe_flow(replace(ASKED, service=""))
    assert row_of(1, ANSWER).destination.address == f"10.0.1.3:80 {VIA}"
    texts = {each.key: each.value.string_value for each in to_log_record(ASKED, 1).attributes}
    assert (texts["cilia.destination.service"], texts["cilia.flow.frontend.address"]) == ("default/store", "10.96.0.7")


@pytest.mark.parametrize("services", [("default/store",), ("default/other", "default/store")])
def test_service_filter_matches_drop_that_names_only_the_services_of_its_backend(services: tuple[str, ...]) -> None:
    drop = replace(DENIED, time_ns=flow(1).time_ns, backend_of=services)
    for field, matches in (("destination_service", True), ("source_service", False)):
        wanted = ObserveFlows(tuple(read_filter(message_class("flow.FlowFilter")(**{field: ["store"]}))))
        assert Selection(wanted).matches(drop) == matches
        with in_memory([drop, flow(2)]) as sql:
            assert joined(pages(sql, replace(ALL, wanted=wanted))) == [drop] * matches
    assert ("destination_service" in as_hubble(drop, "c")["flow"]) == (len(services) == 1)

"""Tests that each edge of the service map merges two nodes' reports into one verdict, in bounded
memory.
"""

from collections.abc import Iterable
from itertools import permutations

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from services.hubble.web.links import MAX_PORTS, OTHER_PORTS, ServiceMapLinks
from services.hubble.web.messages import Link, Question
from services.hubble.web.rows import row_of
from tests.unit.hubble.web.samples import DENIED, LET_IN, LET_OUT, RECORD

LATER_NS = 99 * 10**9


def links_of(flows: Iterable[Flow], *, is_one_sided: bool = False) -> list[Link]:
    links = ServiceMapLinks(is_one_sided=is_one_sided)
    for flow in flows:
        links.add(flow, 1)
    return links.take()


@pytest.mark.parametrize(
    ("flows", "expected"),
    [
        ([LET_OUT, LET_IN, RECORD], ("forwarded", 1, 0)),
        ([LET_IN, DENIED, RECORD, replace(LET_OUT, time_ns=LATER_NS)], ("dropped", 1, 1)),
        ([DENIED, replace(LET_IN, time_ns=LATER_NS)], ("forwarded", 1, 1)),
        ([replace(LET_OUT, verdict=FlowVerdict.AUDIT, time_ns=LET_IN.time_ns - 1000), LET_IN], ("audit", 1, 0)),
        ([RECORD], ("forwarded", 0, 0)),
    ],
)
def test_service_map_edge_shows_latest_verdict_regardless_of_arrival_order(
    flows: list[Flow], expected: tuple[str, int, int]
) -> None:
    for order in permutations(flows):
        assert [(link.verdict, link.flows, link.drops) for link in links_of(order)] == [expected]


def test_service_map_draws_edge_from_egress_flow_only_if_ingress_is_unobservable() -> None:
    assert not links_of([LET_OUT])
    assert links_of([LET_OUT], is_one_sided=True)
    to_world = replace(LET_OUT, destination_identity=2, destination_endpoint="", destination_labels=("reserved:world",))
    (link,) = links_of([to_world])
    assert (link.destination, link.question) == ("world", Question("shop/web-1", "10.0.1.1", "5432/TCP"))


def test_port_scan_creates_bounded_number_of_service_map_edges() -> None:
    links = links_of(replace(DENIED, destination_port=port) for port in range(1000))
    assert (len(links), links[-1].port, sum(link.drops for link in links)) == (MAX_PORTS + 1, OTHER_PORTS, 1000)


def test_reply_flow_is_attributed_to_connection_initiator() -> None:
    row = row_of(0, replace(LET_IN, kind=FlowKind.TRACE, direction=None, is_reply=True, destination="fd00::1"))
    assert (row.source.name, row.source.address, row.port, row.cause) == (
        "shop/db-0",
        "[fd00::1]:5432",
        "40000/TCP",
        "",
    )


def test_web_ui_offers_no_policy_explanation_for_non_policy_drop() -> None:
    row = row_of(0, replace(DENIED, reason="invalid-source", direction=None))
    assert (row.cause, row.question) == ("invalid-source", None)
    assert row_of(0, DENIED).cause == "denied by default (shop/db)"


def test_unknown_ip_protocol_does_not_break_web_ui_flow_stream() -> None:
    assert row_of(0, replace(LET_IN, protocol="nonsense", is_reply=True)).port == "NONSENSE"


def test_flow_with_future_timestamp_does_not_hide_later_drops_in_service_map() -> None:
    links = ServiceMapLinks(is_one_sided=False, unix_ns=iter([LET_IN.time_ns, DENIED.time_ns]).__next__)
    links.add(replace(LET_IN, time_ns=LATER_NS), 1)
    links.add(DENIED, 1)
    assert links.take()[0].verdict == "dropped"


def test_connection_record_with_zero_bytes_does_not_keep_service_map_edge_active() -> None:
    assert links_of([LET_IN, replace(RECORD, bytes=0)])[0].active_ms == 10_000
    assert links_of([RECORD, LET_IN])[0].active_ms == 30_000


def test_service_map_shows_live_flow_as_active_despite_slow_node_clock() -> None:
    links = ServiceMapLinks(is_one_sided=False, unix_ns=lambda: LATER_NS)
    links.add(LET_IN, 1, is_live=True)
    assert links.take()[0].active_ms == 99_000


def test_service_map_keeps_known_workload_kind_when_flow_lacks_pod_owner() -> None:
    (link,) = links_of([replace(LET_IN, source_owner="Deployment/web"), DENIED])
    assert (link.source_kind, link.destination_kind) == ("Deployment", "")

"""Tests counting flows by source and destination workload."""

from typing import Any

import pytest
from msgspec import DecodeError
from msgspec.structs import replace

from cilia.abi.enums import TcpFlag
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowBatch, FlowKind, FlowVerdict
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import NodeName
from cilia.flows.observation import decode_batch, encode_batch
from cilia.flows.traffic import OVERFLOW_PAIR, Pair, Traffic, TrafficCounter, pair_of

PAIR = ("shop/web", "shop/db")
ARRIVED = Flow(
    time_ns=1,
    node=NodeName("node-2"),
    kind=FlowKind.VERDICT,
    verdict=FlowVerdict.FORWARDED,
    protocol="tcp",
    source="10.0.1.5",
    destination="10.0.2.7",
    source_port=40000,
    destination_port=5432,
    source_identity=300,
    destination_identity=301,
    source_endpoint="shop/web-1",
    destination_endpoint="shop/db-0",
    direction=Direction.INGRESS,
    bytes=74,
    tcp_flags=TcpFlag.SYN,
)
LEFT = replace(ARRIVED, node=NodeName("node-1"), direction=Direction.EGRESS)


def record(flow: Flow, size: int) -> Flow:
    return replace(flow, kind=FlowKind.RECORD, bytes=size)


def dropped(flow: Flow) -> Flow:
    return replace(flow, kind=FlowKind.DROP, verdict=FlowVerdict.DROPPED)


def tallied(*flows: Flow, **options: Any) -> dict[Pair, Traffic]:
    tally = TrafficCounter(**options)
    tally.add(flows)
    pairs = tally.take()
    assert tally.take() == {}
    return pairs


@pytest.mark.parametrize("known_as", [301, Reserved.POD])
def test_traffic_stats_count_connection_seen_by_two_nodes_once(known_as: int) -> None:
    left = replace(LEFT, destination_identity=known_as)
    assert tallied(left, ARRIVED, record(left, 900), record(ARRIVED, 900)) == {PAIR: Traffic(1, 0, 900)}


def test_flow_allowed_at_egress_and_denied_at_ingress_counts_only_as_drop() -> None:
    assert tallied(LEFT, record(LEFT, 74), dropped(ARRIVED)) == tallied(dropped(LEFT)) == {PAIR: Traffic(0, 1, 0)}


def test_traffic_stats_of_single_node_include_egress_traffic() -> None:
    assert tallied(LEFT, record(LEFT, 900), is_one_sided=True) == {PAIR: Traffic(1, 0, 900)}


@pytest.mark.parametrize(
    ("identity", "entity"), [(Reserved.WORLD_IPV4, "world"), (1 << 24, "world"), (Reserved.REMOTE_NODE, "remote-node")]
)
def test_traffic_to_non_pod_destination_is_counted_at_egress(identity: int, entity: str) -> None:
    out = replace(
        LEFT, destination_identity=identity, destination_endpoint="", destination_labels=(f"reserved:{entity}",)
    )
    assert tallied(out, record(out, 5)) == {("shop/web", entity): Traffic(1, 0, 5)}


def test_traffic_of_workload_replicas_is_summed() -> None:
    other = replace(ARRIVED, source_endpoint="shop/web-2", protocol="udp", tcp_flags=0)
    assert tallied(ARRIVED, other) == {PAIR: Traffic(2, 0, 0)}


@pytest.mark.parametrize(
    "flow",
    [
        replace(ARRIVED, tcp_flags=TcpFlag.ACK),
        replace(ARRIVED, protocol="udp", is_reply=True),
        replace(ARRIVED, kind=FlowKind.TRACE, direction=None),
        record(ARRIVED, 0),
    ],
)
def test_ongoing_or_closing_connection_is_not_counted_as_new_flow(flow: Flow) -> None:
    assert tallied(flow) == {}


def test_traffic_stats_count_reply_under_source_and_destination_of_request() -> None:
    assert pair_of(replace(ARRIVED, is_reply=True, source_endpoint="")) == ("shop/db", "unknown")


def test_traffic_stats_aggregate_workload_pairs_over_limit_into_others_bucket() -> None:
    strangers = [replace(ARRIVED, source_endpoint=f"n{number}/web") for number in range(50)]
    assert tallied(ARRIVED, *strangers, ARRIVED, limit=1) == {PAIR: Traffic(2), OVERFLOW_PAIR: Traffic(50)}


@pytest.mark.parametrize("size", [-900, 10**400], ids=["hides those of others", "is no float"])
def test_flow_with_out_of_range_byte_count_fails_decoding(size: int) -> None:
    with pytest.raises(DecodeError):
        decode_batch(encode_batch(FlowBatch(ARRIVED.node, (record(ARRIVED, size),))))


@pytest.mark.parametrize("name", ["x" * 1000, "web\nshop/forged"], ids=["long", "two lines"])
def test_traffic_stats_count_invalid_endpoint_name_as_unknown(name: str) -> None:
    flow = replace(ARRIVED, source_endpoint=name, destination_endpoint="", destination_labels=(f"reserved:{name}",))
    assert pair_of(flow) == ("unknown", "unknown")


def test_traffic_stats_keep_pod_name_of_maximum_length() -> None:
    name = f"{'n' * 63}/{'p' * 253}"
    assert pair_of(replace(ARRIVED, source_endpoint=name))[0] == name

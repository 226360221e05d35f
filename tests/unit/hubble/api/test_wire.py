"""Tests Hubble's wire format against the published field numbers, without using Cilia's .proto
files.
"""

from collections import defaultdict
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet
from msgspec.structs import replace

from cilia import __version__
from cilia.contracts.flow_events import Flow, PolicyMatch
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.events import main_event
from cilia.flows.hubble.flows import response_of
from cilia.flows.hubble.reasons import DROP_REASONS
from cilia.flows.hubble.schema import POOL
from laboratory.hubble_client import HubbleClient
from tests.unit.flows.relay.nodes import Nodes
from tests.unit.hubble.api.samples import ALLOWED, DENIED, FLOWS, see_samples
from tools.proto import DESCRIPTORS, compile_descriptors

FILTER_FIELDS = """source_ip source_pod destination_ip destination_pod verdict event_type source_fqdn destination_fqdn
    http_status_code source_label destination_label protocol source_port destination_port reply source_service
    destination_service dns_query source_identity destination_identity http_method http_path tcp_flags node_name
    ip_version source_workload destination_workload trace_id uuid traffic_direction http_url http_header
    drop_reason_desc source_ip_xlated interface node_labels source_cluster_name destination_cluster_name ip_trace_id
    encrypted"""
"""Fields of FlowFilter by number, from 1."""
EAST = b"k8s:io.cilium.k8s.policy.cluster=east"


def policy(kind, namespace, name):
    parts = [f"derived-from={kind}", f"name={name}", *[f"namespace={namespace}"] * bool(namespace)]
    labels = [f"k8s:io.cilium.k8s.policy.{part}".encode() for part in parts]
    return {1: name, 3: labels, 5: kind} | ({2: namespace} if namespace else {})


def read(data: Any, like: Any) -> Any:
    """Return a message as number -> value, nested as deeply as what is expected."""
    if not isinstance(like, dict):
        return data.decode() if isinstance(like, str) else data
    fields = defaultdict(list)
    for field in iter(UnknownFieldSet(Empty.FromString(data))):
        fields[field.field_number].append(read(field.data, like.get(field.field_number)))
    return {number: values if len(values) > 1 else values[0] for number, values in fields.items()}


async def test_new_connection_flow_uses_hubble_protobuf_field_numbers(nodes: Nodes, client: HubbleClient) -> None:
    see_samples(nodes)
    time = {1: 1_700_000_000, 2: 1}
    flow = {
        1: time,
        2: 1,
        5: {1: "10.0.0.2", 2: "10.0.1.3", 3: 1},
        6: {1: {1: 40000, 2: 80, 3: {2: 1}}},
        8: {
            1: 7,
            2: 300,
            3: "shop",
            4: [b"k8s:app=web", EAST, b"k8s:tier=front"],
            5: "web-1",
            6: {1: "web"},
            7: "east",
        },
        9: {2: 400, 3: "default", 4: [b"k8s:app=db", EAST], 5: "db", 6: {1: "db"}, 7: "east"},
        10: 1,
        11: "east/node1",
        19: {1: 5},
        22: 2,
        26: {},
        28: {1: 9, 2: "lxc7"},
        37: "zone=1",
        34: "17979cfe-362a-8000-8185-ef2540000001",
        21001: policy("CiliumNetworkPolicy", "shop", "out"),
        41: {1: "Cilia", 2: __version__},
        100000: "TCP Flags: SYN",
    }
    expected = {1: flow, 1000: "east/node1", 1001: time}
    first_one = bytes((1 << 3, 1, 9 << 3, 1))
    assert [read(answer, expected) async for answer in client.raw("GetFlows", first_one)] == [expected]


@pytest.mark.parametrize(
    ("flow", "expected"),
    [
        (FLOWS["r"], {16: 1, 26: {1: 1}, 19: {1: 4}, 24: 101, 36: 3, 6: {1: {1: 80, 2: 40000, 3: {2: 1, 5: 1}}}}),
        (FLOWS["t"], {19: {1: 4, 2: 5}, 24: 5, 36: 2, 100000: "TCP Flags: ACK, FIN"}),
        (FLOWS["d"], {2: 2, 3: 133, 25: 133, 19: {1: 1, 2: 133}, 22: 1, 6: {2: {1: 40000, 2: 53}}}),
        (FLOWS["p"], {2: 4, 5: {1: "fd00::9", 2: "fd00::2", 3: 2}, 6: {4: {1: 128}}, 100000: "ICMPv6 EchoRequest"}),
        (FLOWS["e"], {6: {3: {1: 3}}, 36: 4}),
        (replace(FLOWS["e"], icmp_code=3), {6: {3: {1: 3, 2: 3}}, 100000: "ICMPv4 DestinationUnreachable(Port)"}),
        (replace(ALLOWED, match=PolicyMatch.L3_L4), {23: 2}),
        (replace(FLOWS["t"], next_hop="host"), {19: {1: 4, 2: 3}, 24: 3, 22: 2}),
        (replace(FLOWS["x"], source="fd00::1", reason="unknown-icmp-type"), {3: 146, 25: 146}),
        (FLOWS["x"], {3: 247, 5: None, 6: None, 25: None, 100000: "Ethernet; invalid-offload"}),
        (replace(FLOWS["d"], protocol="sctp"), {6: {5: {1: 40000, 2: 53}}}),
        (replace(FLOWS["d"], isolated_by=("K/n/p",)), {21005: policy("K", "n", "p")}),
        (replace(ALLOWED, direction=FLOWS["d"].direction, policy="K//p"), {21002: policy("K", "", "p")}),
        (replace(DENIED, reason="denied-by-rule", policy="K//p"), {21004: policy("K", "", "p")}),
    ],
)
def test_other_flow_kinds_use_hubble_protobuf_field_numbers(flow: Flow, expected: dict[int, Any]) -> None:
    response = FlowEncoder("east", lambda _: ()).encode(main_event(flow))
    assert response == response_of(main_event(flow), "east"), "the short way and the long one"
    found = read(response.flow.SerializeToString(), expected)
    assert {number: found.get(number) for number in expected} == expected


async def test_server_status_uses_hubble_protobuf_field_numbers(nodes: Nodes, client: HubbleClient) -> None:
    nodes[0].see(130)
    nodes[2].bus.disconnect()
    nodes.stale.add(nodes[2].name)
    expected = {1: 100, 2: 200, 3: 130, 5: {1: 2}, 6: {1: 1}, 7: "east/node3"}
    found = read(await client.channel.unary_unary("/observer.Observer/ServerStatus")(b""), expected)
    assert all(found.pop(number) for number in (4, 8, 9)), "uptime, version, rate"
    assert found == expected


def test_filters_and_drop_reasons_use_hubble_protobuf_numbers() -> None:
    fields = POOL.FindMessageTypeByName("flow.FlowFilter").fields
    assert {each.number: each.name for each in fields} == dict(enumerate(FILTER_FIELDS.split(), 1)) | {
        999: "experimental"
    }
    assert {
        each.number: each.name for each in POOL.FindEnumTypeByName("flow.DropReason").values if each.number
    } == DROP_REASONS


def test_committed_protobuf_descriptors_match_proto_files(tmp_path: Path) -> None:
    compile_descriptors(tmp_path / "fresh")
    assert (tmp_path / "fresh").read_bytes() == DESCRIPTORS.read_bytes(), "python -m tools.proto"

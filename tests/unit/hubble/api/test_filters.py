"""Every field of Hubble's FlowFilter, allowing and denying, and how filters combine."""

from itertools import product
from typing import Any

import grpc
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cilia.flows.hubble.flows import uuid_of
from cilia.flows.hubble.schema import message_class
from cilia.runtime.errors import BadInput
from laboratory.hubble_client import HubbleClient, Json
from tests.unit.flows.relay.nodes import Nodes
from tests.unit.hubble.api.samples import ALLOWED, FLOWS, see_samples, selected

PACKET_CASES: dict[str, list[tuple[Any, str]]] = {
    "source_ip": [("10.0.0.2", "atde"), ("10.0.1.9/24", "r"), ("fd00::/64", "p")],
    "destination_ip": [("10.0.0.0/8", "atrde"), ("fd00:0::2", "p")],
    "source_pod": [
        ("shop/", "atde"),
        ("shop/we", "atde"),
        ("/web", "atde"),
        ("web", ""),
        ("d", "r"),
        ("sho/", ""),
        ("/", "atrde"),
    ],
    "destination_pod": [("db", "atde"), ("/web-1", "r")],
    "source_label": [
        ("app=web,tier", "atde"),
        ("k8s:app in (db)", ""),
        ("app!=web", "rpx"),
        ("any:tier=front", "atde"),
        ("k8s:io.cilium.k8s.policy.cluster=east", "atrde"),
    ],
    "destination_label": [("app=db", "atde"), ("!app", "rpx")],
    "source_port": [("80", "r"), ("40000", "atd")],
    "destination_port": [("80", "at"), ("53", "d"), ("128", "")],
    "source_identity": [(2, "p"), (400, "r")],
    "destination_identity": [(300, "r")],
    "source_workload": [({"name": "web", "kind": "Deployment"}, "atde"), ({"name": "we"}, ""), ({"kind": "Job"}, "")],
    "destination_workload": [({"name": "web"}, "r")],
    "source_cluster_name": [("east", "atrde"), ("west", "")],
    "destination_cluster_name": [("east", "atrde")],
    "protocol": [("TCP", "atr"), ("udp", "d"), ("icmp", "pe"), ("icmpv4", "e"), ("icmpv6", "p"), ("http", "")],
    "reply": [(True, "r"), (False, "atdpex")],
    "tcp_flags": [({"SYN": True}, "ar"), ({"SYN": True, "ACK": True}, "r"), ({"FIN": True}, "t"), ({"NS": True}, "")],
    "node_name": [("node2", "dpx"), ("east/*1", "atre"), ("east/", "atrdpex"), ("west/node1", ""), ("node9", "")],
    "node_labels": [("zone=2", "dpx"), ("rack", "")],
    "ip_version": [("IPv4", "atrde"), ("IPv6", "p")],
    "interface": [({"index": 4}, "d"), ({"name": "lxc7", "index": 9}, "ate")],
    "encrypted": [(True, ""), (False, "atrdpex")],
    "experimental": [("_flow.verdict == Verdict.DROPPED", "dx"), ("_flow.l4.TCP.destination_port == 80u", "at")],
    "http_header": [({"key": "a"}, "")],
    "ip_trace_id": [(1, "")],
    **{f"{side}_{field}": [("db", "")] for side, field in product(("source", "destination"), ("fqdn", "service"))},
    **{f"http_{field}": [("5+", "")] for field in ("status_code", "method", "path", "url")},
    **{field: [("10.0.0.2", "")] for field in ("source_ip_xlated", "dns_query", "trace_id")},
}
EVENTS = "aAtrDdpPex"
"""Events of the samples. A capital is the trace or the verdict that is derived from a flow."""
CASES = {
    field: [(value, "".join(each for each in EVENTS if each.lower() in flows)) for value, flows in cases]
    for field, cases in PACKET_CASES.items()
} | {
    "uuid": [(uuid_of(replace(ALLOWED, sequence=1)), "a")],
    "verdict": [("FORWARDED", "aAtrPe"), ("DROPPED", "Ddx"), ("AUDIT", "p"), ("REDIRECTED", "")],
    "drop_reason_desc": [("POLICY_DENIED", "Dd"), ("POLICY_DENY", ""), (247, "x")],
    "traffic_direction": [("INGRESS", "DdpPx"), ("EGRESS", "aAtre"), ("TRAFFIC_DIRECTION_UNKNOWN", "")],
    "event_type": [
        *(({"type": 1}, "dx"), ({"type": 4}, "AtrPe"), ({"type": 5}, "aDp"), ({"type": 129}, "")),
        ({"type": 4, "match_sub_type": True}, "rP"),
        ({"type": 4, "match_sub_type": True, "sub_type": 5}, "Ate"),
        ({"type": 1, "match_sub_type": True, "sub_type": 133}, "d"),
    ],
}
Chosen = dict[str, list[tuple[Any, str]]]


def as_filter(chosen: Chosen) -> Json:
    values = {field: [value for value, _ in cases] for field, cases in chosen.items()}
    return {field: {"cel_expression": some} if field == "experimental" else some for field, some in values.items()}


def letters(flows: list[Json]) -> str:
    names = ([*FLOWS][int(flow["time"][-2]) - 1] for flow in flows)
    return "".join(name if flow["uuid"][19] == "8" else name.upper() for name, flow in zip(names, flows, strict=True))


def test_every_hubble_filter_field_has_a_test_case() -> None:
    assert CASES.keys() == {*message_class("flow.FlowFilter").DESCRIPTOR.fields_by_name}


async def test_each_hubble_filter_field_works_in_allowlist_and_denylist(nodes: Nodes, client: HubbleClient) -> None:
    see_samples(nodes)
    for field, case in ((field, case) for field, cases in CASES.items() for case in cases):
        filters = [as_filter({field: [case]})]
        assert letters(await client.flows(whitelist=filters)) == case[1], filters
        assert {*letters(await client.flows(blacklist=filters))} == {*EVENTS} - {*case[1]}, filters


fields = st.sets(st.sampled_from([field for field, cases in CASES.items() if len(cases) > 1]), max_size=3)
filters = fields.flatmap(
    lambda some: st.fixed_dictionaries(
        {each: st.lists(st.sampled_from(CASES[each]), min_size=1, max_size=3) for each in sorted(some)}
    )
)


@given(st.lists(filters, max_size=2), st.lists(filters, max_size=2))
def test_hubble_filter_needs_match_in_every_field_and_no_denylist_match(
    allowing: list[Chosen], denying: list[Chosen]
) -> None:
    def matches(some: list[Chosen], letter: str) -> bool:
        return any(all(any(letter in named for _, named in cases) for cases in each.values()) for each in some)

    request = {"whitelist": [*map(as_filter, allowing)], "blacklist": [*map(as_filter, denying)]}
    found = [
        name.upper() if each.origin else name for name, flow in FLOWS.items() for each in selected(flow, **request)
    ]
    assert found == [
        each for each in EVENTS if (not allowing or matches(allowing, each)) and not matches(denying, each)
    ]


BAD = {
    "source_ip": "10.0.0.300",
    "destination_port": "65536",
    "source_port": "http",
    "source_pod": "",
    "destination_label": "a in b",
    "node_labels": "=",
    "node_name": "a/b/c",
    "protocol": "quic",
    "experimental": "_flow.sorce",
}


async def test_invalid_hubble_filter_value_error_names_field(client: HubbleClient) -> None:
    for field, value in (*BAD.items(), ("experimental", "1 + 1")):
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await client.flows(blacklist=[as_filter({field: [(value, "")]})])
        assert raised.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert raised.value.details().startswith(field.replace("experimental", "cel_expression"))
        assert value in raised.value.details()


async def test_cel_expression_runtime_is_bounded(nodes: Nodes, client: HubbleClient) -> None:
    see_samples(nodes)
    endless = f"{[0] * 150}.all(x, " * 2 + "true))"
    assert not await client.flows(whitelist=[{"experimental": {"cel_expression": [endless]}}])


@pytest.mark.parametrize(
    "costly",
    [
        {"experimental": {"cel_expression": ["['x']" + ".map(a, [a, a])" * 3 + " == []"]}},
        {"experimental": {"cel_expression": ["['x'].map(a, a + a) == []"]}},
        {"source_label": ["!a," * 10_000 + "z"]},
        {"source_ip": ["::1"] * 600},
    ],
)
def test_too_expensive_hubble_flow_filter_is_rejected(costly: Json) -> None:
    with pytest.raises(BadInput, match=r"at most|more than"):
        selected(ALLOWED, whitelist=[costly])


@pytest.mark.parametrize(("cluster", "is_kept"), [("west", True), ("east", False)])
def test_remote_pod_matches_hubble_filter_for_its_own_cluster(cluster: str, is_kept: bool) -> None:
    flow = replace(FLOWS["a"], source_labels=("k8s:io.cilium.k8s.policy.cluster=west",))
    wanted = {"source_cluster_name": [cluster], "destination_cluster_name": ["east"]}
    assert bool(selected(flow, whitelist=[wanted])) == is_kept

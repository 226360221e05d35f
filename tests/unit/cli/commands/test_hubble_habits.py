"""Tests that Hubble-style filters select the same flows from live, recent and recorded data."""

import json
import shlex
import time

import pytest
from msgspec.structs import replace

from cilia.client.flows.recorded import as_event
from cilia.contracts.flow_events import Flow, FlowKind, RecalledFlows, RecallFlows
from cilia.contracts.flows import FlowPage, ListFlows, PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.ids import Identity
from cilia.contracts.services import Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.flows.selection import Selection
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import ENDPOINTS, IDENTITIES, NODE1, NODES

WEB = RecordedPeer(IDENTITIES[Identity(300)].labels, "shop/web", identity=300)
DB = RecordedPeer(IDENTITIES[Identity(400)].labels, "shop/db", identity=400)
PROBE = RecordedPeer(("k8s:io.kubernetes.pod.namespace=default",), "default/probe", identity=500)
WORLD = RecordedPeer(("reserved:world",), address="192.0.2.9")
ADDRESSES = {"shop/web": "10.244.0.2", "shop/db": "10.244.0.66", "default/probe": "fd00:10::3", "": "192.0.2.9"}
DAYS_AGO = [time.time_ns() - days * 86_400 * 10**9 for days in range(8)]
RECORD = tuple(
    RecordedFlow(*flow, verdict=PolicyVerdict(verdict), egress=flow[1] is WORLD, first_ns=seen, last_ns=seen)
    for flow, verdict, seen in (
        ((PROBE, WORLD, "UDP", 53), "allowed", DAYS_AGO[7]),
        ((WORLD, WEB, "TCP", 80), "denied", DAYS_AGO[5]),
        ((WEB, WORLD, "TCP", 443), "audited", DAYS_AGO[3]),
        ((WEB, DB, "TCP", 5432), "allowed", DAYS_AGO[1]),
    )
)
EVENTS = [
    replace(
        event, node=NODE1, source=ADDRESSES[event.source_endpoint], destination=ADDRESSES[event.destination_endpoint]
    )
    for event in map(as_event, RECORD)
]
FILTERS = {
    "--namespace shop": [80, 443, 5432],
    "-n shop -n default": [53, 80, 443, 5432],
    "--from-namespace shop": [443, 5432],
    "--pod probe": [53],
    "--pod shop/d": [5432],
    "-n shop --to-pod web": [80],
    "--workload shop/db": [5432],
    "--label app=db": [5432],
    "--to-label k8s:app=web": [80],
    "-l reserved:world": [53, 80, 443],
    "--from-identity world": [80],
    "--identity 400": [5432],
    "--to-ip 192.0.2.0/24": [53, 443],
    "--ip 10.244.0.66": [5432],
    "--from shop/web --to 192.0.2.9": [443],
    "--port 53 --port 80": [53, 80],
    "--to-port 443/TCP": [443],
    "--port 443/UDP": [],
    "--pod shop/web --port 5432": [5432],
    "--protocol udp": [53],
    "--verdict DROPPED": [80],
    "--verdict FORWARDED --verdict AUDIT": [53, 443, 5432],
    "--type drop": [80],
    "--drop-reason-desc POLICY_DENIED": [80],
    "--drop-reason-desc POLICY_DENY,barred": [],
    "-t policy-verdict": [53, 80, 443, 5432],
    "--traffic-direction egress": [53, 443],
    "--not --namespace shop": [53],
    "-n shop --not --port 80 --not --verdict AUDIT": [5432],
    "--not --reply": [53, 80, 443, 5432],
}
TIMES = {"--last 1": [5432], "--since 96h": [443, 5432], "--until 4d": [53, 80], "--since 6d --until 2d": [80, 443]}


def recall(asked: RecallFlows) -> RecalledFlows:
    flows = [each for each in EVENTS if asked.since_ns <= each.time_ns <= (asked.until_ns or each.time_ns)]
    return RecalledFlows(tuple(filter(Selection(asked.wanted).matches, flows if asked.oldest_first else flows[::-1])))


def list_flows(asked: ListFlows) -> FlowPage:
    return FlowPage(tuple(each for each in RECORD if each.last_ns >= asked.since_ns))


@pytest.fixture
def shop(cluster: FakeCluster) -> FakeCluster:
    cluster.tables = {"nodes": NODES, "endpoints": ENDPOINTS, "identities": IDENTITIES}
    cluster.answers = {"request.recorder.flows": list_flows, "node.node1.flows": recall}
    return cluster


def chosen_by_nodes(cluster: FakeCluster, options: str, flows: list[Flow]) -> list[Flow]:
    assert cluster.run("monitor", "--follow", "--timeout", "1", *shlex.split(options)).code == 0
    return [*filter(Selection(cluster.observed[-1]).matches, flows)]


@pytest.mark.parametrize("options", FILTERS | TIMES)
@pytest.mark.parametrize("command", ["flows", "monitor --last 20"])
def test_hubble_flags_filter_past_flows(shop: FakeCluster, command: str, options: str) -> None:
    run = shop.run(*shlex.split(f"{command} {options} -o jsonpb"))
    headers = [header for line in run.out.splitlines() for header in json.loads(line)["flow"]["l4"].values()]
    assert (run.code, [each["destination_port"] for each in headers]) == (0, (FILTERS | TIMES)[options])


@pytest.mark.parametrize("options", FILTERS)
def test_hubble_flags_filter_live_flows_on_nodes(shop: FakeCluster, options: str) -> None:
    assert [flow.destination_port for flow in chosen_by_nodes(shop, options, EVENTS)] == FILTERS[options]


def test_flow_filter_can_include_or_exclude_reply_packets(shop: FakeCluster) -> None:
    reply = replace(EVENTS[0], kind=FlowKind.TRACE, is_reply=True)
    assert chosen_by_nodes(shop, "--reply", [*EVENTS, reply]) == [reply]
    assert chosen_by_nodes(shop, "--not --reply", [*EVENTS, reply]) == EVENTS


def test_flows_are_filtered_by_tcp_flags_and_ip_version(shop: FakeCluster) -> None:
    syn, answer = (replace(EVENTS[1], tcp_flags=flags) for flags in (0x02, 0x12))
    assert chosen_by_nodes(shop, "--tcp-flags syn,ACK", [syn, answer]) == [answer]
    assert chosen_by_nodes(shop, "--ip-version 6", EVENTS) == EVENTS[:1]


def test_observe_supports_first_flag_all_flag_and_dict_output_format(shop: FakeCluster) -> None:
    assert "\nDESTINATION: 192.0.2.9:53 (world)\n" in shop.run("observe", "--first", "1", "-o", "dict").out
    assert shop.run("observe", "--all", "-o", "dict").out.count("VERDICT:") == len(EVENTS)
    assert "--first: cannot be combined with --follow" in shop.run("observe", "--first", "1", "-f").err


def test_following_recorded_flows_prints_each_new_flow_once(shop: FakeCluster) -> None:
    shop.answers["request.recorder.flows"] = [FlowPage(RECORD[:2]), FlowPage(RECORD)]
    shown = shop.run("flows", "--last", "1", "--follow", "--timeout", "9", "-o", "json").out
    assert [json.loads(line)["port"] for line in shown.splitlines()] == [80, 443, 5432]


def test_unresponsive_node_triggers_missing_flows_warning(shop: FakeCluster) -> None:
    run = shop.run("observe", "--last", "1", "-o", "table")
    assert run.table[1][1:4] == ["node1", "shop/web", "shop/db:5432"]
    assert run.err == "warning: no response from node2: their flows are missing\n"


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("monitor --node nod1", "no node 'nod1'; did you mean node1?"),
        ("monitor --pod shop/wbe", "no endpoint 'shop/wbe'"),
        ("flows --to shop/nobody", "no endpoint 'shop/nobody'"),
        ("monitor --not", "--not: must be followed by a filter"),
        ("monitor --since 1m --until 2m", "--until: is before --since"),
        ("flows --from-port 9", "--from-port: recorded flows lack the field"),
    ],
)
def test_flow_filter_that_can_never_match_is_rejected(shop: FakeCluster, line: str, said: str) -> None:
    run = shop.run(*line.split())
    assert run.code == 2
    assert f"cilia: {said}" in run.err


@pytest.mark.parametrize(
    ("options", "ports"),
    [
        ("--to-service shop/sql", [5432]),
        ("--service outside", [443]),
        ("--not --to-service shop/sql", [53, 80, 443]),
        ("--to-service shop/absent", []),
    ],
)
def test_recorded_flows_are_filtered_by_the_backends_of_a_service(
    shop: FakeCluster, options: str, ports: list[int]
) -> None:
    row = Service(1, 0, ServiceType.CLUSTER_IP, (ServicePort("", 6, 1),), ("10.96.0.1",))
    keys = BackendKey("shop/sql", ADDRESSES["shop/db"], (5432,)), BackendKey("default/outside", WORLD.address, (443,))
    shop.tables |= {"services": {key.service: row for key in keys}, "backends": dict.fromkeys(keys, Backend(0))}
    run = shop.run("flows", "-o", "json", *options.split())
    assert [each["port"] for each in run.json] == ports
    assert ("no Service with backends" in run.err) == (not ports)

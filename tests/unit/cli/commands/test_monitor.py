"""``cilia monitor`` and ``flows``: flow events as they happen, and flows that were recorded."""

import re
from typing import Any

import msgspec
import pytest

from cilia import __version__
from cilia.client.formatting import format_time
from cilia.contracts.flow_events import Flow, FlowBatch, FlowFilter, FlowKind, FlowVerdict, PeerFilter
from cilia.contracts.flows import FlowPage, ListFlows, PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.ids import NodeName
from cilia.flows.relay.live import FLOWS_PER_SECOND
from cilia.runtime.errors import Unavailable
from tests.unit.cli.commands.fake_cluster import FakeCluster
from tests.unit.cli.commands.samples import DROP, ENDPOINTS, IDENTITIES, NODE1, NODE2, NODES

SUBJECT = "cilia.v1.shop.flow.*"
PASS = msgspec.structs.replace(
    DROP, kind=FlowKind.VERDICT, verdict=FlowVerdict.FORWARDED, reason="", policy="NetworkPolicy/shop/db"
)
AUDITED = msgspec.structs.replace(PASS, verdict=FlowVerdict.AUDIT)
STRANGER = Flow(DROP.time_ns + 10**9, NODE2, FlowKind.DROP, FlowVerdict.DROPPED, "icmpv6", "fd00:66::9", "fd00:10::2")


def lines(out: str) -> list[str]:
    """Return lines without their times."""
    return [re.sub(r"^\d\d:\d\d:\d\d\.\d\d\d ", "", line) for line in out.splitlines()]


def test_monitor_streams_flows_until_count_is_reached(cluster: FakeCluster) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (PASS, DROP)), FlowBatch(NODE2, (STRANGER, STRANGER))]
    run = cluster.run("monitor", "--count", "3")
    assert (run.code, run.err) == (0, "listening; press Ctrl-C to stop\n")
    assert lines(run.out) == [
        "node1: shop/web:40000 -> shop/db:5432 TCP FORWARDED at ingress of shop/db: allowed by shop/db",
        "node1: shop/web:40000 -> shop/db:5432 TCP DROPPED at ingress of shop/db: denied by default",
        "    cilia policy explain --from shop/web --to shop/db --port 5432/TCP",
        "node2: fd00:66::9 -> fd00:10::2 ICMPV6 type 0 DROPPED",
    ]


def test_suggested_command_quotes_names_against_shell_injection(cluster: FakeCluster) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (msgspec.structs.replace(DROP, source_endpoint="a/$(reboot)"),))]
    assert "explain --from 'a/$(reboot)' --to" in cluster.run("monitor", "--count", "1").out


def test_jsonpb_output_uses_hubble_field_names(cluster: FakeCluster) -> None:
    drop = msgspec.structs.replace(DROP, time_ns=START + 1, tcp_flags=2, isolated_by=("NetworkPolicy/shop/all",))
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (drop,))]
    seen = {"time": "2023-11-14T22:13:20.000000001Z", "node_name": "shop/node1"}
    pod = {"cluster_name": "shop", "namespace": "shop", "labels": ["k8s:io.cilium.k8s.policy.cluster=shop"]}
    labels = [
        f"k8s:io.cilium.k8s.policy.{each}" for each in ("derived-from=NetworkPolicy", "name=all", "namespace=shop")
    ]
    flow = {
        "emitter": {"name": "Cilia", "version": __version__},
        "verdict": "DROPPED",
        "drop_reason": 133,
        "drop_reason_desc": "POLICY_DENIED",
        "IP": {"source": "10.244.0.2", "destination": "10.244.0.66", "ipVersion": "IPv4"},
        "l4": {"TCP": {"source_port": 40000, "destination_port": 5432, "flags": {"SYN": True}}},
        "source": {**pod, "identity": 300, "pod_name": "web", "workloads": [{"name": "web"}]},
        "destination": {**pod, "identity": 400, "pod_name": "db", "workloads": [{"name": "db"}]},
        "Type": "L3_L4",
        "event_type": {"type": 1, "sub_type": 133},
        "traffic_direction": "INGRESS",
        "is_reply": False,
        "Summary": "TCP Flags: SYN",
        "ingress_denied_by": [{"name": "all", "namespace": "shop", "kind": "NetworkPolicy", "labels": labels}],
    }
    assert cluster.run("monitor", "--count", "1", "-o", "jsonpb").json == {"flow": flow | seen, **seen}


def test_json_output_prints_one_line_per_flow(cluster: FakeCluster) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (PASS, DROP))]
    run = cluster.run("monitor", "--count", "2", "-o", "json")
    assert [msgspec.json.decode(line)["verdict"] for line in run.out.splitlines()] == ["forwarded", "dropped"]


def test_monitor_reports_lost_flow_events(cluster: FakeCluster) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (), lost=17), FlowBatch(NODE2, (STRANGER,))]
    assert cluster.run("monitor", "--count", "1").err == "listening; press Ctrl-C to stop\nnode1: 17 events lost\n"


def test_monitor_reports_rate_limited_flow_events(cluster: FakeCluster) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (DROP,), limited=9)]
    said = "node1: 9 events suppressed by the rate limit of their pod or node\n"
    assert cluster.run("monitor", "--count", "1").err == f"listening; press Ctrl-C to stop\n{said}"


def test_monitor_reports_flows_skipped_under_overload(cluster: FakeCluster) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (DROP,), skipped=9)]
    assert "node1: 9 flows skipped because they arrived too fast\n" in cluster.run("monitor", "--count", "1").err


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ((), FlowFilter()),
        (("--drops",), FlowFilter(verdicts=(FlowVerdict.DROPPED,))),
        (("--verdict", "DROPPED,AUDIT"), FlowFilter(verdicts=(FlowVerdict.DROPPED, FlowVerdict.AUDIT))),
        (("--from-pod", "shop/web"), FlowFilter(source=PeerFilter(("shop/web*",)))),
        (("--pod", "shop/later*"), FlowFilter(either=PeerFilter(("shop/later*",)))),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, tuple) else None,
)
def test_monitor_keeps_renewing_flow_filters_on_nodes(
    cluster: FakeCluster, options: tuple[str, ...], expected: FlowFilter
) -> None:
    cluster.tables["endpoints"] = ENDPOINTS
    cluster.run("monitor", "--timeout", "30", *options)
    assert {wanted.filters for wanted in cluster.observed} == {(expected,)}
    assert len(cluster.observed) >= 30


def test_monitor_node_filter_requests_flows_from_that_node_only(cluster: FakeCluster) -> None:
    cluster.tables["nodes"] = NODES
    cluster.run("monitor", "--node", "node2", "--timeout", "1")
    assert {wanted.nodes for wanted in cluster.observed} == {(NODE2,)}


def test_monitor_lowers_per_node_flow_rate_limit_as_node_count_grows(cluster: FakeCluster) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NodeName(f"node{number}"), ()) for number in range(100)]
    cluster.run("monitor", "--timeout", "1.5")
    assert [wanted.rate for wanted in cluster.observed] == [1000, FLOWS_PER_SECOND // 100]


@pytest.mark.parametrize(("count", "code"), [((), 0), (("--count", "2"), 3), (("--count", "1"), 0)])
def test_monitor_timeout_fails_only_if_flow_count_is_not_reached(
    cluster: FakeCluster, count: tuple[str, ...], code: int
) -> None:
    cluster.published[SUBJECT] = [FlowBatch(NODE1, (DROP,))]
    assert cluster.run("monitor", "--timeout", "3600", *count).code == code


WEB = RecordedPeer(IDENTITIES[300].labels, "shop/web", identity=300)  # type: ignore[index]
DB = RecordedPeer(IDENTITIES[400].labels, "shop/db", identity=400)  # type: ignore[index]
OUTSIDE = RecordedPeer(("reserved:world",), address="192.0.2.9")
START = 1_700_000_000_000_000_000


def recorded(source: RecordedPeer, destination: RecordedPeer, port: int, **more: Any) -> RecordedFlow:
    found: dict[str, Any] = {"verdict": PolicyVerdict.ALLOWED, "first_ns": START, "last_ns": START + port * 10**9}
    return RecordedFlow(source, destination, "TCP", port, **{**found, **more})


FLOWS = (
    recorded(WEB, DB, 5432, count=9, policy="NetworkPolicy/shop/db"),
    recorded(OUTSIDE, WEB, 80, verdict=PolicyVerdict.DENIED),
    recorded(WEB, OUTSIDE, 443, egress=True, verdict=PolicyVerdict.AUDITED),
)


def serve_flows(cluster: FakeCluster) -> None:
    """Serve the recorded flows one a page."""

    def answer(request: ListFlows) -> FlowPage:
        at = int(request.after or 0)
        more = str(at + 1) if at + 1 < len(FLOWS) else ""
        return FlowPage(FLOWS[at : at + 1], more, since_ns=START, evicted=2)

    cluster.answers["request.recorder.flows"] = answer
    cluster.tables |= {"identities": IDENTITIES, "endpoints": ENDPOINTS}


def test_recorded_flows_are_listed_with_the_latest_last(cluster: FakeCluster) -> None:
    serve_flows(cluster)
    run = cluster.run("flows")
    rows = run.table
    assert [row[:6] for row in rows] == [
        ["SOURCE", "DESTINATION", "PORT", "SIDE", "VERDICT", "COUNT"],
        ["192.0.2.9", "shop/web", "80/TCP", "ingress", "denied by default", "1"],
        ["shop/web", "192.0.2.9", "443/TCP", "egress", "audited: would be denied", "1"],
        ["shop/web", "shop/db", "5432/TCP", "ingress", "allowed by shop/db", "9"],
    ]
    assert rows[3][6:] == [format_time(START), format_time(START + 5432 * 10**9)]
    assert (
        f"3 distinct flows, recorded since {format_time(START)}; 2 are missing because the recorder was full\n"
        in run.err
    )


def test_recorded_flows_are_paged_with_namespace_filter(cluster: FakeCluster) -> None:
    serve_flows(cluster)
    cluster.run("flows", "--namespace", "shop", "--workload", "shop/web", "--verdict", "denied")
    requests = cluster.messages("request.recorder.flows")
    assert [request.after for request in requests] == ["", "1", "2"]
    assert {(each.namespace, each.limit) for each in requests} == {("shop", 1000)}


def test_flows_command_json_lists_all_addresses_of_pods_with_same_labels(cluster: FakeCluster) -> None:
    serve_flows(cluster)
    (flow,) = cluster.run("flows", "-o", "json", "--to", "shop/db").json
    assert flow["source"]["prefixes"] == ["10.244.0.2/32", "fd00:10::2/128"]
    assert flow["destination"]["prefixes"] == ["10.244.0.66/32"]
    assert flow["verdict"] == "allowed"


def test_flows_command_sends_since_flag_duration_as_start_timestamp(cluster: FakeCluster) -> None:
    serve_flows(cluster)
    cluster.monkeypatch.setattr("time.time_ns", lambda: START)
    cluster.run("flows", "--since", "2h")
    assert {request.since_ns for request in cluster.messages("request.recorder.flows")} == {START - 7200 * 10**9}


@pytest.mark.usefixtures("impatient")
def test_flows_command_waits_for_recorder_failover(cluster: FakeCluster) -> None:
    away = Unavailable("recorder", "no running instance serves 'flows'")
    cluster.answers["request.recorder.flows"] = [*[away] * 20, FlowPage((), since_ns=START)]
    run = cluster.run("flows")
    assert run.code == 0
    assert "waiting for the recorder" in run.err
    assert run.err.endswith(f"0 distinct flows, recorded since {format_time(START)}\nno flows\n")


def test_flows_command_fails_if_recorder_stays_unavailable(cluster: FakeCluster) -> None:
    run = cluster.run("flows")
    assert run.code == 3
    assert 45 < len(cluster.requests) < 55, "some ten seconds of virtual time"
    assert run.err.endswith("cilia: recorder is unavailable: no running instance serves 'flows'\n")

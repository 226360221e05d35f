"""The metrics and labels that Cilium's dashboards need, and their limits under scans."""

import asyncio
from collections import Counter
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import DnsDetails, EgressVerdict, Flow, FlowKind, FlowVerdict, PolicyMatch
from services.agent.core.flows.series import BUSY_SAMPLES, IDLE_SWEEPS, MAX_OPEN_SERIES
from tests.fakes.clock import end, in_fake_time
from tests.unit.agent.core.flows.test_metrics import DROP, FLOW, FLOWS, Node

PORTS = "hubble_port_distribution_total"
OUT = replace(
    FLOW,
    source_endpoint="shop/report-29-abcde",
    source_owner="CronJob/nightly",
    source_labels=("k8s:app=reports",),
    destination="192.0.2.7",
    destination_port=443,
    destination_labels=("cidr:192.0.2.0/24", "reserved:world"),
    destination_names=("a.test",),
)


def count(node: Node, name: str, by: str, *flows: Flow) -> dict[str, int]:
    """Add flows, and return the sums of a metric by the values of some labels."""
    node.flows.add((), flows)
    series, sums = node.scrape(name), Counter[str]()
    assert len({frozenset(labels.items()) for labels, _ in series}) == len(series)
    for labels, value in series:
        sums[" ".join(labels.get(each, "-") for each in by.split())] += int(value)
    return dict(sums)


def to_ports(*ports: int) -> list[Flow]:
    return [replace(OUT, destination_port=port) for port in ports]


@pytest.mark.parametrize(
    ("choices", "expected"),
    [
        ("namespace", "shop -"),
        ("pod|ip", "shop/report-29-abcde 192.0.2.7"),
        ("pod-name|dns|ip", "report-29-abcde a.test"),
        ("workload|reserved-identity", "shop/nightly reserved:world"),
        ("dns|workload-name", "nightly a.test"),
        ("app|identity", "reports cidr:192.0.2.0/24,reserved:world"),
    ],
)
def test_flow_metric_context_label_uses_first_available_identifier(choices: str, expected: str) -> None:
    node = Node("source_workload", source_context=(choices,), destination_context=(choices,))
    assert count(node, FLOWS, "source_workload source destination", OUT) == {f"nightly {expected}": 1}


@pytest.mark.parametrize(
    ("verdict", "audits", "actions"),
    [
        ("forwarded", {}, ("forwarded", "forwarded")),
        ("dropped", {"is_audited": True}, ("audit", "dropped")),
        ("audit", {"is_audited": True}, ("audit", "forwarded")),
        ("audit", {"is_ingress_audited": True}, ("forwarded", "audit")),
    ],
)
def test_flow_metrics_count_ingress_and_egress_verdicts_of_same_node_flow(
    verdict: str, audits: Any, actions: tuple[str, str]
) -> None:
    egress, node = EgressVerdict(match=PolicyMatch.L3_PROTOCOL, **audits), Node(options=("policy:match",))
    flow = replace(FLOW, kind=FlowKind.VERDICT, verdict=FlowVerdict(verdict), direction=Direction.INGRESS)
    found = count(node, "hubble_policy_verdicts_total", "direction action match", replace(flow, egress=egress))
    assert found == {f"egress {actions[0]} l3-proto": 1, f"ingress {actions[1]} none": 1}
    assert count(node, FLOWS, "type") == {"PolicyVerdict": 1}


def test_flow_metric_icmp_type_label_has_bounded_cardinality() -> None:
    error = replace(FLOW, icmp_error=3, icmp_code=3, destination_port=8)
    assert count(Node(), "hubble_icmp_total", "family type", error, FLOW) == {"IPv4 DestinationUnreachable(Port)": 1}
    flows = (replace(DROP, protocol="icmp", destination_port=n & 255, icmp_code=n >> 8) for n in range(8192))
    found = count(Node(), "hubble_icmp_total", "type", *flows)
    assert (len(found), found["EchoRequest"], sum(found.values())) == (17, 32, 8192)


@pytest.mark.parametrize(
    ("option", "expected"),
    [
        ("flow:l7", {"FORWARDED -": 2, "DROPPED -": 1}),
        ("flows-to-world:any-drop", {"FORWARDED -": 2, "DROPPED -": 2}),
        ("flows-to-world:port", {"FORWARDED 443": 2, "DROPPED 443": 1}),
        ("flows-to-world:syn-only", {"FORWARDED -": 1}),
    ],
)
def test_hubble_port_and_world_metrics_omit_replies(option: str, expected: dict[str, int]) -> None:
    node = Node(options=(option,))
    drops = (replace(OUT, verdict=FlowVerdict.DROPPED, reason=each) for each in ("policy-denied", "barred"))
    ping = replace(FLOW, protocol="icmp", destination_port=8)
    flows = OUT, replace(OUT, tcp_flags=2), replace(OUT, is_reply=True, tcp_flags=0x12), ping, *drops
    assert count(node, "hubble_flows_to_world_total", "verdict port", *flows) == expected
    assert count(node, PORTS, "protocol port") == {"TCP 443": 2, "ICMPv4 0": 1}


@pytest.mark.parametrize("context", [(), ("source_pod",)])
def test_port_scan_does_not_crowd_out_metric_series_of_busy_ports(context: tuple[str, ...]) -> None:
    node = Node(*context, most_series=100)
    count(node, PORTS, "port", *to_ports(50_000))
    found = count(node, PORTS, "port", *to_ports(*range(1, 65_536), *[60_000] * BUSY_SAMPLES))
    assert len(found) <= MAX_OPEN_SERIES
    assert (found["50000"], found["60000"], sum(found.values())) == (2, BUSY_SAMPLES + 1, 65_536 + BUSY_SAMPLES)
    count(node, PORTS, "port", *to_ports(*range(1000)) * BUSY_SAMPLES)
    assert len(node.scrape(PORTS)) == MAX_OPEN_SERIES + 1 + 100 * len(context)
    assert node.scrape("cilia_flow_series_refused_total") == [({}, 0)]


def test_ip_scan_evicts_no_pod_flow_metric_series() -> None:
    node = Node(source_context=("workload",), destination_context=("pod", "ip"), most_series=60)
    scan = (replace(OUT, destination=f"198.18.{n >> 8}.{n & 255}") for n in range(5000))
    found = count(node, FLOWS, "source destination", *scan, replace(OUT, destination_endpoint="shop/db"))
    assert (len(found), found["shop/nightly Other"], found["shop/nightly shop/db"]) == (12, 4990, 1)


def test_random_dns_names_overflow_into_catch_all_metric_series() -> None:
    node = Node(options=("dns:query", "flow:l7"))
    queries = (replace(FLOW, dns=DnsDetails(f"{n}.test", "A")) for n in range(1000))
    found = count(node, "hubble_dns_queries_total", "query", *queries)
    assert (found["0.test."], found["Other"]) == (1, 1000 - MAX_OPEN_SERIES // 2)
    assert count(node, FLOWS, "type subtype") == {"L7 DNS": 1000}


@in_fake_time
async def test_flow_metric_idle_port_series_expire_only_after_scrape_and_under_pressure() -> None:
    node = Node()
    sweeping = asyncio.create_task(node.flows.run())
    node.flows.add((), to_ports(*range(1000)))
    await asyncio.sleep(3601)
    assert sum(count(node, PORTS, "port").values()) == 1000
    for ports in ((80,), ()):
        for _ in range(IDLE_SWEEPS + 2):
            count(node, PORTS, "port", *to_ports(*ports))
            await asyncio.sleep(60)
        assert count(node, PORTS, "port").keys() == {"80", "Other"}
    await end(sweeping)

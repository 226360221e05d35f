"""Hubble's flow metrics: its labels, and series that live as long as their pods."""

import asyncio
import gc
import sys
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.abi.enums import Hook
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.contracts.ids import NodeName
from cilia.contracts.protocols import protocol_name
from cilia.flows.hubble.reasons import REASON_NUMBERS
from cilia.runtime.configuration.config import load
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import BadConfig, Unavailable
from services.agent.core.flows.metric_labels import Peer
from services.agent.core.flows.metrics import LOOKUP_BATCH_SIZE, FlowMetrics
from services.agent.core.flows.settings import FlowMetricsConfig
from tests.fakes.clock import end, in_fake_time

FLOW = Flow(1, NodeName("n1"), FlowKind.TRACE, FlowVerdict.FORWARDED, "tcp", "10.0.0.1", "10.0.0.2", hook="from-pod")
DROP = replace(FLOW, kind=FlowKind.DROP, verdict=FlowVerdict.DROPPED)
PODS = ("source_pod", "destination_pod")
FLOWS = "hubble_flows_processed_total"


class Node:
    """Node with the pod ``shop/db``, in a cluster whose pods a test places."""

    def __init__(self, *context: str, **settings: Any) -> None:
        self.local = {"shop/db"}
        self.remote: dict[str, str] = {}
        self.asked: list[Sequence[str]] = []
        self.is_cut_off = False
        self.flows = FlowMetrics(
            FlowMetricsConfig(context=context, **settings), lambda: map(Peer, self.local), self._locate
        )
        self.metrics = Metrics()
        self.flows.register_metrics(self.metrics)

    async def _locate(self, addresses: Sequence[str]) -> list[str]:
        if self.is_cut_off:
            raise Unavailable("identity", "no answer")
        self.asked.append(addresses)
        return [self.remote[each] for each in addresses if each in self.remote]

    def talk(self, name: str, place: int = 0) -> None:
        """Have a pod of another node, which takes a place, ask db and get an answer."""
        address = f"10.1.{place >> 8}.{place & 255}"
        pod = self.remote[address] = f"shop/{name}"
        there = replace(FLOW, source=address, source_endpoint=pod, destination_endpoint="shop/db")
        back = replace(FLOW, is_reply=True, destination=address, destination_endpoint=pod, source_endpoint="shop/db")
        self.flows.add((), [there, back])

    def scrape(self, name: str = FLOWS) -> list[tuple[Any, float]]:
        return next(family.numbers for family in self.metrics.collect() if family.name == name)

    def named(self, what: str = "pod") -> set[str]:
        return {value for labels, _ in self.scrape() for label, value in labels.items() if label.endswith(what)}

    async def pass_time(self, sweeps: int = 3) -> None:
        for _ in range(sweeps):
            self.scrape()
            await self.flows.sweep()


def shown(*flows: Flow) -> list[str]:
    node = Node()
    node.flows.add((), flows)
    return [line for line in node.metrics.prometheus().decode().splitlines() if line.startswith("hubble")]


def test_allowed_connection_counts_in_flow_verdict_and_tcp_flag_metrics() -> None:
    first = replace(FLOW, kind=FlowKind.VERDICT, direction=Direction.EGRESS, tcp_flags=2, source_endpoint="shop/web")
    assert shown(first, first, FLOW) == [
        'hubble_flows_processed_total{protocol="TCP",subtype="",type="PolicyVerdict",verdict="FORWARDED"} 2.0',
        'hubble_flows_processed_total{protocol="TCP",subtype="from-endpoint",type="Trace",verdict="FORWARDED"} 1.0',
        'hubble_policy_verdicts_total{action="forwarded",direction="egress"} 2.0',
        'hubble_port_distribution_total{port="0",protocol="TCP"} 3.0',
        'hubble_tcp_flags_total{family="IPv4",flag="SYN"} 2.0',
    ]


def test_denied_connection_counts_in_drop_metric_but_not_tcp_flag_metric() -> None:
    assert shown(replace(DROP, reason="denied-by-rule", direction=Direction.INGRESS, tcp_flags=2)) == [
        'hubble_drop_total{protocol="TCP",reason="POLICY_DENY"} 1.0',
        'hubble_flows_processed_total{protocol="TCP",subtype="",type="Drop",verdict="DROPPED"} 1.0',
        'hubble_policy_verdicts_total{action="dropped",direction="ingress"} 1.0',
    ]


def test_drop_metric_uses_cilia_reason_name_if_hubble_has_none() -> None:
    drop, _flow, _icmp = shown(replace(DROP, reason="nat-quota", protocol="icmp"))
    assert drop == 'hubble_drop_total{protocol="ICMPv4",reason="NAT_QUOTA"} 1.0'


@pytest.mark.parametrize(("flags", "names"), [(0x12, ["SYN-ACK"]), (0x11, ["FIN"]), (5, ["FIN", "RST"]), (0x18, [])])
def test_tcp_flag_metric_labels_match_hubble(flags: int, names: list[str]) -> None:
    expected = [f'hubble_tcp_flags_total{{family="IPv6",flag="{name}"}} 1.0' for name in names]
    assert shown(replace(FLOW, source="fd00::1", tcp_flags=flags))[2:] == expected


def test_flow_metric_series_count_stays_within_documented_limit() -> None:
    protocols = [protocol_name(number).lower() for number in range(256)]
    drops = [replace(DROP, protocol=each, reason=reason) for each in protocols for reason in REASON_NUMBERS]
    traces = [replace(FLOW, protocol=each, hook=hook.name) for each in protocols for hook in Hook]
    assert len(shown(*drops, *traces, *(replace(FLOW, tcp_flags=flags) for flags in range(256)))) < 400


def test_flow_metrics_set_only_configured_context_labels_for_pods() -> None:
    node = Node("source_namespace", "source_workload", "destination_pod")
    pods = [replace(DROP, reason="barred", source_endpoint=f"shop/web-7d4b9c8f6d-x2x4{each}") for each in "kz"]
    node.flows.add((), pods)
    labels = {"protocol": "TCP", "reason": "BARRED", "source_namespace": "shop", "source_workload": "web"}
    assert node.scrape("hubble_drop_total") == [(labels, 2)]


async def test_pod_churn_does_not_grow_metric_series_count() -> None:
    node, blocks = Node(*PODS), []
    node.talk("silent", 999)
    for generation in range(500):
        for place in range(20):
            node.talk(f"job{generation}x{place}", place)
        assert len(node.scrape()) <= 2 * (3 * 20 + 1)
        await node.flows.sweep()
        node.asked.clear()
        if generation in (100, 499):
            gc.collect()
            blocks.append(sys.getallocatedblocks())
    await node.pass_time()
    assert node.named() == {"db", "silent", *(f"job499x{place}" for place in range(20))}
    assert node.scrape("cilia_flow_series_removed_total") == [({}, 3 * 9980)]
    assert node.scrape("cilia_flow_series_refused_total") == [({}, 0)]
    assert blocks[1] - blocks[0] < 4000  # less than one for each pod


async def test_flow_metric_series_of_deleted_pod_are_kept_until_scraped() -> None:
    node = Node(*PODS)
    node.talk("web")
    node.scrape()
    node.talk("web")
    node.remote.clear()
    for _ in range(10):
        await node.flows.sweep()
    assert [count for _, count in node.scrape()] == [2, 2]
    await node.flows.sweep()
    assert node.scrape() == []


async def test_single_stale_pod_lookup_removes_no_flow_metric_series() -> None:
    node = Node(*PODS)
    node.talk("web")
    await node.pass_time()
    known, node.remote = node.remote, {}
    await node.pass_time(1)
    node.remote = known
    await node.pass_time()
    assert node.named() == {"db", "web"}


async def test_flow_metric_series_are_kept_while_pod_lookup_is_unavailable() -> None:
    node = Node(*PODS)
    node.talk("web")
    node.is_cut_off = True
    await node.pass_time(10)
    assert node.named() == {"db", "web"}


async def test_workload_metric_series_are_kept_while_any_of_its_pods_exists() -> None:
    node = Node("source_workload")
    node.talk("web-7d4b9c8f6d-x2x4k", 0)
    node.talk("web-7d4b9c8f6d-x2x4z", 1)
    del node.remote["10.1.0.1"]
    await node.pass_time()
    assert node.named("workload") == {"db", "web"}
    node.remote.clear()
    await node.pass_time()
    assert node.named("workload") == {"db"}


async def test_flows_over_metric_series_limit_are_counted_without_context_labels() -> None:
    node = Node(*PODS, most_series=4)
    for place, name in enumerate("abcda"):
        node.talk(name, place)
    assert node.named() == {"db", "a", "b"}
    assert sum(count for _, count in node.scrape()) == 10
    assert node.scrape("cilia_flow_series_refused_total") == [({}, 4)]
    node.remote.clear()
    await node.pass_time()
    node.talk("e")
    assert node.named() == {"db", "e"}


async def test_flow_metric_gc_checks_existence_of_idle_remote_pods_only() -> None:
    node = Node(*PODS)
    for place in range(LOOKUP_BATCH_SIZE + 2):
        node.talk(f"web{place}", place)
    await node.flows.sweep()
    node.talk("web0")
    await node.flows.sweep()
    assert [len(each) for each in node.asked] == [LOOKUP_BATCH_SIZE, 1]


@in_fake_time
async def test_flow_metric_series_of_deleted_local_pod_expire_within_three_minutes() -> None:
    node = Node(*PODS)
    node.talk("web")
    node.local.clear()
    sweeping = asyncio.create_task(node.flows.run())
    assert node.named() == {"db", "web"}
    await asyncio.sleep(181)
    assert node.named() == set()
    await end(sweeping)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("context", "source_ip"),
        ("most_series", "-1"),
        ("sweep_seconds", "0"),
        ("source_context", "pods"),
        ("destination_context", "fqdn"),
        ("options", "query"),
    ],
)
def test_invalid_flow_metrics_setting_error_names_field(name: str, value: str) -> None:
    with pytest.raises(BadConfig, match=rf"flow_metrics\.{name}.*{value}"):
        load(FlowMetricsConfig, [f"--{name.replace('_', '-')}={value}"])


def test_remote_cluster_pod_gets_separate_flow_metric_series() -> None:
    node, ours = Node("source_namespace"), replace(FLOW, source_endpoint="shop/web")
    node.flows.add((), [ours, ours, replace(ours, source_labels=("k8s:io.cilium.k8s.policy.cluster=b",))])
    counts = {(labels.get("source_cluster"), labels["source_namespace"]): count for labels, count in node.scrape()}
    assert counts == {(None, "shop"): 2, ("b", "shop"): 1}

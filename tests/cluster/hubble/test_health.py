"""Probes between real nodes in both routing modes, under faults of the underlay; agent events."""

import json
import os
import subprocess
from collections.abc import Iterator

import pytest

from cilia.contracts.agent import AgentStatus
from cilia.contracts.agent_events import AgentEvents
from cilia.contracts.messages import Empty
from cilia.contracts.node_health import PeerHealth
from cilia.contracts.reports import Report
from laboratory.cluster import LocalCluster
from laboratory.partitions import Way, partition
from laboratory.wait import block_until
from tests.cluster.commands.conftest import cilia
from tests.cluster.commands.shell import Shell, isolate

__all__ = ["cilia"]
pytestmark = pytest.mark.cluster
NODES = ("node1", "node2", "node3")
OF_PODS = {"overlay": "udp dport 8472", "native": "ip saddr 10.244.0.0/16"}
"""Faults that spare the nodes' own traffic: a closed port, and a cloud's check of sources."""
TCP = {"overlay": "udp dport 8472 @th,224,16 0x800 @th,312,8 6", "native": "ip saddr 10.244.0.0/16 ip protocol tcp"}
"""TCP over IPv4 on the pods' path."""


@pytest.fixture(scope="module", params=["overlay", "native"])
def routing(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def cluster(routing: str) -> Iterator[LocalCluster]:
    settings = {"routing": routing, "health-period-seconds": "0.3", "health-timeout-seconds": "0.1"}
    started = LocalCluster.up(f"health-{os.getpid()}", secure=routing == "overlay", agent_settings=settings, forks=True)
    try:
        yield started
    finally:
        started.down()


@pytest.fixture(autouse=True)
def well(cluster: LocalCluster) -> None:
    well = [("reachable", True)] * 6
    block_until(lambda: [(cell.state, cell.endpoint_probed) for cell in cells(cluster).values()] == well)


def cells(cluster: LocalCluster, *nodes: str) -> dict[tuple[str, str], PeerHealth]:
    rows = {node: cluster.agent_call(node, "status", Empty(), AgentStatus).health for node in nodes or NODES}
    return {(node, peer.node): peer for node, row in rows.items() if row for peer in row.peers}


def await_fault(cluster: LocalCluster, state: str, detail: str) -> None:
    """Wait until node1 and node2 say this of each other, and nothing else ails."""
    wanted = dict.fromkeys((("node1", "node2"), ("node2", "node1")), (state, detail))
    block_until(lambda: {pair: (c.state, c.detail) for pair, c in cells(cluster).items() if c.failing} == wanted)


def await_visits(cluster: LocalCluster, *nodes: str) -> None:
    for _ in range(2):  # the first may have begun before
        before = set(cells(cluster, *nodes).values())
        block_until(lambda: before.isdisjoint(cells(cluster, *nodes).values()))  # noqa: B023


def events(cluster: LocalCluster) -> list[tuple[str, str]]:
    return [(each.kind, each.subject) for each in cluster.agent_call("node1", "events", Empty(), AgentEvents).events]


def test_health_probes_cause_no_flow_event_and_no_drop(cluster: LocalCluster) -> None:
    def counted() -> list[str]:
        metrics = cluster.agent_call("node1", "report", Empty(), Report).metrics.splitlines()
        lines = [line for line in metrics if line.startswith(("cilia_flows_events_total", "cilium_drop_count_total"))]
        return [line for line in lines if "Unknown ICMP" not in line]  # multicast reports of a new link

    before = counted()
    await_visits(cluster)
    assert counted() == before != []


@pytest.mark.parametrize("way", [Way.BOTH, Way.THERE])
def test_network_partition_and_recovery_emit_hubble_agent_events(cluster: LocalCluster, way: Way) -> None:
    with partition(cluster, "node1", "node2", way):
        await_fault(cluster, "unreachable", "no answer at all")
        assert events(cluster)[-1] == ("node-unreachable", "node2")
    block_until(lambda: events(cluster)[-1] == ("node-reachable", "node2"))


def test_health_probes_mark_node_unreachable_if_only_pod_network_is_broken(
    cluster: LocalCluster, routing: str, cilia: Shell
) -> None:
    detail = "no answer on the pods' path" if routing == "overlay" else "no answer over IPv4 on the pods' path"
    with partition(cluster, "node1", "node2", only=OF_PODS[routing]):
        await_fault(cluster, "unreachable", detail)
        said = f"DEGRADED: connectivity: node2 can't reach node1: {detail}"
        assert cilia.until("status", said, "6 of 6 paths probed, 2 failing", "1 node1 - NONE").code == 1


def test_health_probes_report_impaired_connectivity_if_only_tcp_fails(cluster: LocalCluster, routing: str) -> None:
    with partition(cluster, "node1", "node2", only=TCP[routing]):
        await_fault(cluster, "impaired", "no answer by TCP over IPv4 on the pods' path")


def test_health_probes_report_node_reachable_while_its_agent_hangs_and_restarts(cluster: LocalCluster) -> None:
    before = events(cluster)
    cluster.freeze("agent/node2")
    try:
        await_visits(cluster, "node1")
    finally:
        cluster.thaw("agent/node2")
    cluster.restart("agent/node2")
    await_visits(cluster, "node1")
    assert events(cluster) == before


def test_hubble_agent_events_are_streamed_and_retained(cluster: LocalCluster, cilia: Shell) -> None:
    with cilia.following("events -f --node node3") as shows:
        shows("listening")
        pod = cluster.pod("node3", "shop", "db", {"app": "db"})
        revision = cilia("apply -f - --wait -o json", isolate("db")).json["revision"]
        pod.relabel({"app": "old"})
        cluster.pods.pop().delete()
        flush = ("ip", "-n", cluster.layout.namespace("node3"), "route", "flush", "root", "10.244.0.0/16")
        subprocess.run(flush, check=True)
        shows("node3  drift")
    told = [*map(json.loads, cilia("events --node node3 -o json").out.splitlines())]
    life = [each["kind"] for each in told if each["subject"] == "shop/db"]
    assert [told[0]["kind"], *life] == ["started", "endpoint-created", "endpoint-relabelled", "endpoint-deleted"]
    assert revision <= max(each["number"] for each in told if each["kind"] == "policy-realised")


def test_deleted_node_is_removed_from_health_probe_results(cluster: LocalCluster, cilia: Shell) -> None:
    cluster.kill("agent/node3")
    try:
        with partition(cluster, "node1", "node3"):
            block_until(lambda: cells(cluster, "node1")["node1", "node3"].failing)
            cilia("node delete node3 --force")
            cilia.until("status", "connectivity OK 2 of 2 paths probed, 0 failing")
    finally:
        cluster.start("agent/node3")

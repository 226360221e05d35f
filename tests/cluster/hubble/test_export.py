"""Real traffic, as the agent's export file and the metrics of Cilium's dashboards show it."""

import json
import shutil
import socket
import subprocess
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from laboratory.policies import Policies
from laboratory.wait import block_until
from services.agent.core.flows.series import MAX_OPEN_SERIES
from tests.cluster.commands.shell import Shell, isolate, pings
from tests.cluster.prometheus import scrape, total

pytestmark = pytest.mark.cluster
AGENTS = {
    "flow-metrics-source-context": "workload",
    "flow-metrics-destination-context": "workload|ip",
    "flow-metrics-most-series": "100",
    "hubble-export-file-path": "flows/events.log",
    "hubble-export-allowlist": '{"event_type":[{"type":1}],"destination_pod":["shop/db"]}',
    "hubble-export-denylist": '{"destination_port":["2"]}',
    "hubble-export-fieldmask": "verdict,source.pod_name,l4.UDP.destination_port",
}


def send(pod: Pod, addresses: Iterable[str], ports: Iterable[int]) -> None:
    with pod.open_socket(socket.SOCK_DGRAM) as opened:
        for address in addresses:
            for port in ports:
                opened.sendto(b"", (address, port))


def read(path: Path) -> list[dict]:
    return [*map(json.loads, path.read_text().split("\n")[:-1])] if path.exists() else []


def ports_in(path: Path) -> list[int]:
    return [line["flow"]["l4"]["UDP"]["destination_port"] for line in read(path) if "flow" in line]


def test_hubble_metrics_count_same_node_ping_as_two_verdicts_one_request_one_reply(
    cluster: LocalCluster, web: Pod
) -> None:
    cache = cluster.pod("node1", "shop", "cache", {"app": "cache"})
    for family, address in (("IPv4", cache.ipv4), ("IPv6", cache.ipv6)):
        assert pings(web, address, "-W", "10")
        count = partial(total, cluster, "hubble_icmp_total", family=family)
        assert block_until(partial(count, type="EchoReply", source="shop/cache")) == 1
        assert count(type="EchoRequest", destination="shop/cache") == 1
    count = partial(total, cluster, "hubble_policy_verdicts_total", destination="shop/cache", action="forwarded")
    assert (count(direction="egress"), count(direction="ingress")) == (2, 2)


def test_hubble_metrics_keep_totals_and_bounded_cardinality_during_port_scan(
    cluster: LocalCluster, policies: Policies, web: Pod, db: Pod
) -> None:
    policies.apply(isolate("web", egress=[{"toEndpoints": [{}]}]))
    send(web, [db.ipv4], range(1000, 1600))
    send(web, [f"198.18.{number >> 8}.{number & 255}" for number in range(600)], [443])
    for name in ("hubble_port_distribution_total", "hubble_flows_to_world_total"):
        block_until(lambda name=name: total(cluster, name, protocol="UDP") == 600)
        assert len(scrape(cluster, "agent")[name].samples) < MAX_OPEN_SERIES


def test_hubble_flow_export_continues_after_restart_file_deletion_and_full_disk(
    cluster: LocalCluster, policies: Policies, cilia: Shell, web: Pod, db: Pod
) -> None:
    path, knock = cluster.layout.node_state("node1") / "flows/events.log", partial(send, web, [db.ipv4])
    policies.apply(isolate("web", egress=[{}]))
    knock([1, 2, 3])
    block_until(lambda: ports_in(path) == [1, 3])
    expected = {"verdict": "DROPPED", "source": {"pod_name": "web-1"}, "l4": {"UDP": {"destination_port": 3}}}
    assert read(path)[-1]["flow"] == expected
    cluster.restart("agent/node1")
    knock([4])
    block_until(lambda: ports_in(path) == [1, 3, 4])
    shutil.rmtree(path.parent)
    knock([5])
    block_until(lambda: ports_in(path) == [5])

    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", path.parent], check=True)
    try:
        knock(range(1000, 1600))
        count = lambda name: total(cluster, f"cilia_hubble_export_{name}_total")  # noqa: E731
        block_until(lambda: count("written") + count("failed") == 602)
        cilia.until("status", "No space left on device")
        subprocess.run(["mount", "-o", "remount,size=1m", path.parent], check=True)
        knock([6])
        block_until(lambda: 6 in ports_in(path))
        lost = sum(int(line["lost_events"]["num_events_lost"]) for line in read(path) if "flow" not in line)
        assert 0 < lost == count("failed") == 601 - len(ports_in(path))
    finally:
        subprocess.run(["umount", "--lazy", path.parent], check=True)


def test_dynamic_flow_export_starts_without_a_restart_and_outlives_a_bad_file(
    cluster: LocalCluster, policies: Policies, cilia: Shell, web: Pod, db: Pod, tmp_path: Path
) -> None:
    file, path = tmp_path / "flowlogs.yaml", tmp_path / "drops.log"
    file.write_text("flowLogs: []")
    cluster.kill("agent/node1")
    cluster.start("agent/node1", settings={"hubble-export-dynamic-file": str(file)})
    policies.apply(isolate("web", egress=[{}]))
    wanted = {"event_type": [{"type": 1}], "destination_port": ["7", "9"]}
    file.write_text(json.dumps({"flowLogs": [{"name": "a", "filePath": str(path), "includeFilters": [wanted]}]}))
    block_until(path.exists)
    send(web, [db.ipv4], [7, 8])
    file.write_text("flowLogs: [{name: a}]")
    cilia.until("status", "filePath: is required")
    send(web, [db.ipv4], [9])
    block_until(lambda: ports_in(path) == [7, 9])
    block_until(lambda: ports_in(cluster.layout.node_state("node1") / "flows/events.log")[-3:] == [7, 8, 9])
    cluster.restart("agent/node1")

"""The control plane in one process, with TLS and real traffic."""

import asyncio
import os
import re
import socket
import tarfile
from contextlib import closing
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path

import pytest

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import STARTUP_SECONDS, hubble_with_history
from cilia.cli.localcluster.health import wait_until_healthy
from cilia.cli.localcluster.single_process import FIRST_HEALTH_PORT, MERGED_COMPONENTS
from laboratory.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.wait import block_until
from tests.cluster.test_faults import OTHER, assert_nothing_lost, watched_traffic

pytestmark = pytest.mark.cluster
FIRST, SECOND = "service/control-plane-1", "service/control-plane-2"


@pytest.fixture(scope="module")
def shared_cluster():
    name = f"single-{os.getpid()}"
    hubble = hubble_with_history(name)
    cluster = LocalCluster.up(name, nodes=2, replicas=2, single_process=True, secure=True, hubble=hubble)
    yield cluster
    print(cluster.layout.log(FIRST).read_text())
    cluster.down()


def cilia(cluster, command):
    done = Policies(cluster).cilia(*command.split())
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def scrape(cluster, port=FIRST_HEALTH_PORT):
    with cluster.entered(), closing(HTTPConnection(str(cluster.layout.hub_address), port, timeout=30)) as connection:
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()


def restarts(cluster):
    found = re.findall(r'restarts_total{component="(\w+)"} ([1-9]\d*)', scrape(cluster))
    return {name: int(count) for name, count in found}


def resident_pages(process):
    return int(Path(f"/proc/{process.pid}/statm").read_text().split()[1])


def start_separately(cluster):
    """Start the first process's components as separate processes, with the same settings."""
    merged, started = cluster.process(FIRST), {}
    for name in MERGED_COMPONENTS:
        own = [(flag, value) for flag, value in pairwise(merged.command) if flag.startswith(f"--{name}.")]
        flags = (word for flag, value in own for word in (flag.replace(f"{name}.", ""), value))
        command = (*merged.command[:3], f"services.{name}", *flags)
        started[name] = processes.start(cluster.layout, name, merged.namespace, command)
    wait_until_healthy(cluster.layout, started, timeout_seconds=STARTUP_SECONDS)
    return started.values()


def test_single_process_control_plane_shows_each_component_in_cli_and_metrics(cluster, tmp_path):
    assert cilia(cluster, "status --wait").count("2 of 2 replicas") == 6
    assert set(MERGED_COMPONENTS) <= set(cilia(cluster, "version").split())
    assert set(re.findall(r'cilia_leading{component="(\w+)"}', scrape(cluster))) == set(processes.SERVICES)
    assert "\ncilium_nodes_all_num 2" in scrape(cluster, processes.FIRST_HEALTH_PORT)
    cilia(cluster, "config set --service policy log.level=debug")
    assert "debug" in cilia(cluster, "config view --service policy")
    assert "debug" not in cilia(cluster, "config view --service ipam")
    cilia(cluster, f"sysdump --file {tmp_path}/dump.tar.gz")
    with tarfile.open(tmp_path / "dump.tar.gz") as dump:
        logged = [each.name for each in dump if each.isfile() and b"settings changed" in dump.extractfile(each).read()]
    assert {name for name in MERGED_COMPONENTS if any(name in path for path in logged)} == {"policy"}


async def test_control_plane_failover_and_switch_to_single_process_lose_no_packet(cluster, policies):
    def change(number):
        policies.apply(OTHER % (number, 8000 + number))
        cluster.pod("node2", "shop", f"new-{number}", {"app": f"new-{number}"})

    def switch():
        cluster.kill(FIRST)
        change(1)
        separate = start_separately(cluster)
        cilia(cluster, "status --wait")  # both forms are replicas of each other
        processes.terminate([cluster.process(SECOND)])
        change(2)
        separate_pages = sum(map(resident_pages, separate))
        processes.terminate(separate)
        cluster.start(FIRST)
        change(3)
        cluster.start(SECOND)
        return resident_pages(cluster.process(FIRST)) / separate_pages

    async with watched_traffic(cluster, policies) as watched:
        memory_ratio = await asyncio.to_thread(switch)
    assert_nothing_lost(watched)
    print(f"memory of one process / separate processes: {memory_ratio:.3f}")
    assert memory_ratio <= 0.3
    after_signal = cluster.layout.log(SECOND).read_text().split("stopping on SIGTERM")[1]
    assert "Traceback" not in after_signal


def test_single_process_control_plane_recovers_failed_component_in_isolation(cluster, policies):
    """hubble and ipam fail after they have started, because their metrics ports are in use."""
    processes.terminate([cluster.process(FIRST), cluster.process(SECOND)])
    ports = (processes.HUBBLE_METRICS_PORT, processes.FIRST_HEALTH_PORT)
    with cluster.entered():
        hubble, ipam = (socket.create_server((str(cluster.layout.hub_address), port)) for port in ports)
    with hubble, ipam:
        cluster.start(FIRST, wait=False)
        block_until(lambda: "hubble: failed" in cluster.problems()[FIRST])
        block_until(lambda: "policy: " not in cluster.problems()[FIRST])
        policies.apply(OTHER % (1, 8001))
        block_until(lambda: restarts(cluster).get("ipam"))
    block_until(lambda: not cluster.problems()[FIRST])
    assert restarts(cluster).keys() == {"hubble", "ipam"}
    cluster.start(SECOND)
    assert cilia(cluster, "status --wait").count("2 of 2 replicas") == 6

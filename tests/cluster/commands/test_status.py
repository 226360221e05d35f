"""Each state of ``cilia status``, made by killing, freezing and cutting real processes."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.principals import SERVICES
from laboratory.partitions import Way, partition
from laboratory.pool import Configuration
from tests.cluster.commands.shell import Shell, isolate

pytestmark = pytest.mark.cluster
CLUSTER_CONFIG = Configuration(nodes=2, replicas=2, secure=True)


@pytest.fixture(autouse=True)
def well_again(cilia: Shell) -> Iterator[None]:
    yield
    cilia("status --wait --timeout 100")


@contextmanager
def frozen(cluster: LocalCluster, *processes: str) -> Iterator[None]:
    with ExitStack() as stack:
        for name in processes:
            cluster.freeze(name)
            stack.callback(cluster.thaw, name)
        yield


def test_healthy_cluster_status_shows_all_replicas_and_leaders(cilia: Shell) -> None:
    assert cilia("status --wait --strict -o json").json["verdict"] == "ok"
    cilia.until(
        "status", "etcd OK 1 of 1 member, quorum", *(f"{each} OK 2 of 2 replicas, {each}-" for each in SERVICES)
    )


@pytest.mark.usefixtures("db")
def test_cilia_status_warns_of_every_setting_that_lets_denied_packets_pass(cilia: Shell) -> None:
    cilia("apply -f - --shadow", isolate("db"))
    cilia.until("status", "OK: ", "1 in shadow")
    cilia("policy promote shop/db")
    for do, undo, said in (
        ("policy mode never", "policy mode default", "enforcement: mode never"),
        ("policy audit on", "policy audit off", "enforcement: audit on"),
        ("policy audit on shop/db", "policy audit off shop/db", "1 audited"),
        ("endpoint audit shop/db on", "endpoint audit shop/db off", "1 endpoint in audit mode"),
    ):
        cilia(do)
        assert cilia.until("status --brief --strict", "WARNING: ", said).code == 1
        cilia(undo)


def test_cilia_status_lists_dead_processes_with_working_restart_command(cluster: LocalCluster, cilia: Shell) -> None:
    for name in ("policy-1", "policy-2", "ipam-1", "ipam-2", "recorder-2"):
        cluster.kill(f"service/{name}")
    told = ("policy ERROR no replica responds", "ipam ERROR no replica responds", "recorder ERROR 1 of 2 replicas")
    try:
        run = cilia.until("status", *told, "node2 ready", "'cilia cluster restart service/policy-2'")
        assert (run.code, run.out.split()[0]) == (1, "DEGRADED:")
    finally:
        cilia("cluster restart policy ipam service/recorder-2")


def test_cilia_status_shows_responsive_components_while_others_are_frozen(cluster: LocalCluster, cilia: Shell) -> None:
    with frozen(cluster, "service/identity-1", "service/identity-2", "service/operator-2", "agent/node1"):
        told = ("identity ERROR no replica responds", "operator ERROR 1 of 2", "node1 ERROR", "policy OK")
        run = cilia.until("status", *told, "node2 ready")
        assert (run.code, run.err) == (1, "waiting for unresponsive components\n")


@pytest.mark.usefixtures("db")
def test_cilia_status_shows_partitioned_node_as_lagging(cluster: LocalCluster, cilia: Shell) -> None:
    with partition(cluster, "agent/node2", "nats", Way.BACK):
        revision = cilia("apply -f - -o json", isolate("db")).json["revision"]
        assert cilia.until("status", f"revision {revision} is not enforced on node2", "node2 ERROR").code == 1
        assert cilia("policy list").table[1][3] == "pending on node2"
    cilia.until("policy list", "1 in force")


def test_cilia_status_lists_hung_etcd_as_first_problem(cluster: LocalCluster, cilia: Shell) -> None:
    with frozen(cluster, "etcd"):
        assert cilia.until("status --brief", "DEGRADED: etcd: no member responds").code == 1


def test_status_and_monitor_commands_report_hung_nats(cluster: LocalCluster, cilia: Shell) -> None:
    with cilia.following("monitor") as shows:
        shows("listening")
        with frozen(cluster, "nats"):
            assert cilia("status", code=3).out.startswith("UNREACHABLE: cannot connect to the bus")
            shows("warning: lost the connection to the bus")
        shows("reconnected to the bus")


def test_logs_command_keeps_following_across_process_restart(cilia: Shell) -> None:
    assert [row.split()[0] for row in cilia("logs agent --tail 1").out.splitlines()] == [
        "[agent/node1]",
        "[agent/node2]",
    ]
    with cilia.following("cluster logs node1 -f --tail 1") as shows:
        shows("\n")
        cilia("cluster restart node1")
        shows(cilia("cluster logs node1 --tail 2").out)
    assert "did you mean policy?" in cilia("cluster restart polcy", code=2).err


def test_cilia_status_reports_external_kernel_change_as_drift(cluster: LocalCluster, cilia: Shell) -> None:
    subprocess.run(("ip", "-n", cluster.layout.namespace("node1"), "route", "flush", "dev", "cilia_vxlan"), check=True)
    cilia.until("status", "node1 WARNING drift: ")

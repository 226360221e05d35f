"""What ``install`` and ``upgrade`` wait for, and how commands explain pods that are not ready."""

import tarfile
from pathlib import Path
from typing import Any

import pytest

from cilia.cli.commands.kubernetes.workloads import MAX_REPLICAS
from cilia.contracts.servers import Servers
from tests.unit.cli.commands.kubernetes.conftest import Kubernetes, pod, workload
from tests.unit.cli.commands.kubernetes.test_release import Cilia

SHORT = "--timeout=0.01"


def scaled(component: str, pods: int, limit: int) -> dict[str, Any]:
    found = workload(component, pods=pods)
    found["metadata"]["annotations"][MAX_REPLICAS] = str(limit)
    return found


def listed(nats: int, etcd: int, replicas: int) -> Servers:
    return Servers(epoch="e", nats=("url",) * nats, etcd=("member",) * etcd, replicas=replicas)


@pytest.mark.parametrize(
    ("server_pods", "policy_pods", "servers", "expected"),
    [
        (1, 1, None, "no manager has listed"),
        (1, 2, listed(1, 1, 2), "cilia-server: the manager has not scaled"),
        (3, 1, listed(3, 3, 2), "cilia-policy: the manager has not scaled"),
        (3, 2, listed(3, 2, 2), "etcd has 2 voting members instead of 3"),
        (3, 2, listed(2, 3, 2), "2 of 3 NATS servers"),
        (3, 2, listed(3, 3, 2), "done"),
        (2, 2, listed(2, 1, 2), "done"),
        (1, 1, listed(1, 1, 1), "done"),
    ],
)
def test_rollout_is_done_only_when_the_manager_has_scaled_and_joined_the_servers(
    cilia: Cilia, kubernetes: Kubernetes, server_pods: int, policy_pods: int, servers: Servers | None, expected: str
) -> None:
    kubernetes.values, kubernetes.servers = {}, servers
    kubernetes.workloads = [scaled("server", server_pods, 3), scaled("policy", policy_pods, 2)]
    run = cilia("upgrade", SHORT)
    assert (run.code, expected in run.err) == (int(expected != "done"), True), run.err


@pytest.mark.parametrize(
    "status", [{"observedGeneration": -1}, {"updatedReplicas": 1}, {"availableReplicas": 1}, {"replicas": 3}]
)
def test_deployment_with_old_or_unready_pods_is_not_done(cilia: Cilia, kubernetes: Kubernetes, status: Any) -> None:
    kubernetes.values, kubernetes.workloads = {}, [workload("policy", pods=2, **status)]
    assert cilia("upgrade", SHORT).code == 1


CRASH = {"state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": {"message": "x\nno BTF\n"}}}


@pytest.mark.parametrize(
    ("container", "reason"),
    [(CRASH, "container agent: CrashLoopBackOff: no BTF"), ({}, "probes fail"), ({"started": False}, "no such volume")],
)
def test_upgrade_names_the_node_at_which_the_rollout_stopped_and_the_reason(
    cilia: Cilia, kubernetes: Kubernetes, container: dict[str, Any], reason: str
) -> None:
    broken = pod("agent", "b", is_ready=False)
    broken["status"]["containerStatuses"][0] |= container
    broken["spec"]["containers"][0]["readinessProbe"] = {"httpGet": {"port": 9962}}
    kubernetes.values, kubernetes.pods = {}, [pod("agent", "a"), broken]
    kubernetes.workloads = [workload("agent", "DaemonSet", 2, updatedNumberScheduled=1, numberAvailable=1)]
    kubernetes.outputs = {"exec agent-b": "probes fail\n", "get events": {"items": [{"message": "no such volume"}]}}
    assert cilia("upgrade", SHORT).code == 0
    run = cilia("upgrade", "--wait", SHORT)
    assert (run.code, f"on node b: {reason}" in run.err, "node a" in run.err) == (1, True, False), run.err


def test_upgrade_reports_old_pods_that_the_user_must_delete(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.values, kubernetes.workloads = {}, [workload("agent", "DaemonSet", updatedNumberScheduled=0)]
    kubernetes.workloads[0]["spec"]["updateStrategy"] = {"type": "OnDelete"}
    run = cilia("upgrade", "--wait", SHORT)
    assert (run.code, "cilia-agent has the update strategy OnDelete" in run.err) == (0, True)


def test_status_without_a_bus_shows_pending_servers_and_a_rebuild(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.pods, kubernetes.servers = [pod("server", "")], listed(0, 0, 1)
    kubernetes.pods[0]["status"] = {"conditions": [{"type": "PodScheduled", "status": "False", "message": "no node"}]}
    run = cilia("--cluster=k8s", "status")
    assert (run.code, "building a new etcd" in run.out, "is pending: no node" in run.out) == (3, True, True), run.out


def test_sysdump_without_a_bus_has_the_servers_logs(cilia: Cilia, kubernetes: Kubernetes, tmp_path: Path) -> None:
    kubernetes.outputs["logs"] = "lost the quorum"
    assert cilia("--cluster=k8s", "sysdump", f"--file={tmp_path}/dump.tar.gz").code == 0
    with tarfile.open(tmp_path / "dump.tar.gz") as archive:
        log = archive.extractfile("dump/kubernetes/servers.log")
        assert log is not None
        assert log.read() == b"lost the quorum"

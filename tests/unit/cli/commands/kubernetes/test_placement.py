"""The control plane's nodes, the refusal of a pinned installation, and backup and restore."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from cilia.contracts.servers import Servers
from tests.unit.cli.commands.kubernetes.conftest import Kubernetes, pod, workload
from tests.unit.cli.commands.kubernetes.test_release import Cilia, control_plane
from tests.unit.cli.commands.kubernetes.test_rollout import SHORT
from tests.unit.cli.commands.test_restore import save

AUTO = "--control-plane=auto"
PINNED = [{"name": "a", "address": "192.0.2.1"}]
STEP = "'cilia upgrade --control-plane auto' with the command of release 0.4"


@pytest.mark.parametrize(
    "line", ["upgrade", f"upgrade {AUTO}", "backup", "restore {backup} --yes", "pki rotate --authority=prepare"]
)
@pytest.mark.parametrize("values", [{"controlPlane": PINNED}, {"controlPlane": []}], ids=["pinned", "failed move"])
def test_pinned_installation_is_refused_with_the_upgrade_step(
    cilia: Cilia, kubernetes: Kubernetes, backup: Path, line: str, values: dict[str, Any]
) -> None:
    kubernetes.values, kubernetes.workloads = values, [workload("etcd", "DaemonSet")]
    run = cilia("--cluster=k8s", *line.format(backup=backup).split())
    assert (run.code, STEP in run.err, kubernetes.changes) == (1, True, []), run.err


def test_pinned_release_without_workloads_is_not_upgraded_but_can_be_uninstalled(
    cilia: Cilia, kubernetes: Kubernetes
) -> None:
    kubernetes.values = {"controlPlane": PINNED}
    assert (STEP in cilia("upgrade").err, kubernetes.changes) == (True, [])
    assert (cilia("uninstall", "--yes").code, kubernetes.is_clean) == (0, True)


def test_dns_daemonset_of_an_interrupted_move_stays_until_the_proxy_pods_are_updated(
    cilia: Cilia, kubernetes: Kubernetes
) -> None:
    kubernetes.values = {"controlPlane": []}
    for updated in (0, 1):
        proxy = workload("proxy", "DaemonSet", updatedNumberScheduled=updated)
        kubernetes.workloads = [workload("server"), workload("dns", "DaemonSet"), proxy]
        cilia("upgrade", "--wait", SHORT)
        assert [each[2:] for each in kubernetes.commands].count(["delete", "daemonset/cilia-dns"]) == updated


def test_upgrade_that_renames_the_cluster_is_refused(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.values = {}
    run = cilia("upgrade", "--set=cluster=east")
    assert (run.code, "keep the name 'local'" in run.err, kubernetes.changes) == (1, True, [])


def test_upgrade_restricts_the_control_plane_to_named_nodes_and_back(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.values, kubernetes.workloads = {}, [workload("server")]
    assert cilia("upgrade", "--control-plane=a").code == 0
    assert control_plane(kubernetes) == "a"
    assert "--control-plane '': expected node names" in cilia("upgrade", "--control-plane=").err
    assert cilia("upgrade", AUTO).code == 0
    assert not kubernetes.values["affinity"]


def test_values_of_a_failed_helm_upgrade_are_refused_and_can_be_corrected(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.values = {"cluster": "east", "controlPlane": PINNED}
    kubernetes.workloads = [workload("server")]
    kubernetes.workloads[0]["metadata"]["annotations"]["cilia.io/cluster"] = "local"
    assert "keep the name 'local'" in cilia("upgrade").err
    assert cilia("upgrade", "--set=cluster=local").code == 0
    assert "controlPlane" not in kubernetes.values


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return asyncio.run(save(tmp_path_factory.mktemp("backup"), "cilia/v1/local/key"))


@pytest.mark.parametrize(
    ("after", "directory", "code"),
    [
        (Servers(epoch="new", etcd=("c",)), "", 0),
        (Servers(epoch="new", etcd=("c",)), "waiting", 1),
        (Servers(epoch="new"), "", 1),
        (Servers(epoch="old", etcd=("c",)), "", 1),
    ],
)
def test_restore_without_quorum_is_done_when_a_new_epoch_serves_the_backup(
    cilia: Cilia, kubernetes: Kubernetes, backup: Path, after: Servers, directory: str, code: int
) -> None:
    """Node a is dead, and the pod of node b is terminating."""

    def react(command: list[str]) -> None:
        if "server-c" in command and "mv unpacked/member restored" in command[-1]:
            kubernetes.servers, kubernetes.outputs["exec server-c"] = after, directory

    kubernetes.workloads, kubernetes.servers = [workload("server")], Servers(epoch="old", etcd=("a",))
    kubernetes.pods = [pod("server", name, is_ready=False, CILIA_CLUSTER="local") for name in "abc"]
    kubernetes.pods[1]["metadata"]["deletionTimestamp"] = "2027-01-01T00:00:00Z"
    kubernetes.failures["server-a"], kubernetes.before_command = "no route to host", react
    run = cilia("--cluster=k8s", "restore", str(backup), "--yes", SHORT)
    assert (run.code, kubernetes.servers) == (code, after), run.err


def test_authority_rotation_restarts_the_servers_first_and_the_agents_last(
    cilia: Cilia, kubernetes: Kubernetes
) -> None:
    data = {"cluster.crt": "eA==", "ca.crt": "eA=="}
    kubernetes.secrets, kubernetes.outputs = {"cilia-authority": data, "cilia-trust": data}, {"replace": {"data": data}}
    kubernetes.workloads = [workload("agent", "DaemonSet"), workload("control-plane"), workload("server")]
    assert cilia("--cluster=k8s", "pki", "rotate", "--authority=prepare").code == 0
    patched = [command[3:-1] for command in kubernetes.commands if "patch" in command]
    assert patched == [["deployment/cilia-server"], ["deployment/cilia-control-plane"], ["daemonset/cilia-agent"]]


def test_backup_is_refused_while_etcd_is_rebuilt(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.servers, kubernetes.pods = Servers(epoch="new"), [pod("server", "a")]
    assert ("building a new etcd" in cilia("--cluster=k8s", "backup").err, kubernetes.changes) == (True, [])

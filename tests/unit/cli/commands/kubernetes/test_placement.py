"""The move to automatic placement, and backup and restore in that placement."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from cilia.contracts.servers import Servers
from tests.unit.cli.commands.kubernetes.conftest import Kubernetes, pod, workload
from tests.unit.cli.commands.kubernetes.test_release import Cilia, control_plane
from tests.unit.cli.commands.kubernetes.test_rollout import SHORT
from tests.unit.cli.commands.test_restore import save

MOVE = "--control-plane=auto"


@pytest.fixture
def pinned(cilia: Cilia, kubernetes: Kubernetes) -> Kubernetes:
    cilia("install", "--control-plane=a,b")
    kubernetes.workloads, kubernetes.pods = [workload("agent", "DaemonSet")], [pod("nats", "a")]
    return kubernetes


def test_move_keeps_the_dns_daemonset_until_the_proxy_pods_are_updated(cilia: Cilia, pinned: Kubernetes) -> None:
    def verbs() -> list[str]:
        return [word for each in pinned.changes if dns in each for word in each if word in ("annotate", "delete")]

    dns = "daemonset/cilia-dns"
    pinned.outputs[f"get {dns}"] = dns
    assert (cilia("upgrade", MOVE, "--dry-run=client").code, verbs()) == (0, [])
    assert (cilia("upgrade", MOVE).code, verbs()) == (0, ["annotate"])
    pinned.servers = Servers(epoch="e", nats=("url",), etcd=("member",))
    for updated, expected in ((0, ["annotate"]), (1, ["annotate", "delete"])):
        proxy = workload("proxy", "DaemonSet", updatedNumberScheduled=updated)
        pinned.workloads = [workload("server"), workload("dns", "DaemonSet"), proxy]
        cilia("upgrade", "--wait", SHORT)
        assert verbs() == expected


def test_move_removes_all_node_addresses_from_the_values(cilia: Cilia, pinned: Kubernetes) -> None:
    pinned.nodes[0]["spec"]["taints"] = [{"key": "tolerated", "effect": "NoSchedule"}]
    assert (cilia("upgrade", MOVE).code, "192.0.2." in str(pinned.values)) == (0, False)


@pytest.mark.parametrize("urls", [["https://192.0.2.100:6443"], ["https://api.example:443", "https://10.96.0.1:443"]])
def test_move_keeps_api_servers_that_the_user_has_chosen(cilia: Cilia, pinned: Kubernetes, urls: list[str]) -> None:
    pinned.values = {**(pinned.values or {}), "apiServers": urls}
    assert (cilia("upgrade", MOVE).code, pinned.values["apiServers"]) == (0, urls)


@pytest.mark.parametrize("option", [MOVE, "--set=controlPlane=null"])
def test_unhealthy_installation_is_not_moved(cilia: Cilia, pinned: Kubernetes, option: str) -> None:
    pinned.workloads.append(workload("etcd", "DaemonSet", numberAvailable=0))
    run = cilia("upgrade", option)
    assert (run.code, "cilia-etcd: " in run.err, control_plane(pinned)) == (1, True, "ab")


@pytest.mark.parametrize(
    ("spec", "reason"),
    [({"unschedulable": True}, "cordoned"), ({"taints": [{"key": "gpu", "effect": "NoSchedule"}]}, "taint gpu")],
)
def test_move_is_refused_if_no_server_can_run_on_a_members_node(
    cilia: Cilia, pinned: Kubernetes, spec: dict[str, Any], reason: str
) -> None:
    pinned.nodes[0]["spec"] = spec
    assert (reason in cilia("upgrade", MOVE).err, control_plane(pinned)) == (True, "ab")


def test_move_is_refused_with_an_image_that_has_no_manager(cilia: Cilia, pinned: Kubernetes) -> None:
    pinned.outputs["exec nats-a"] = "False\n"
    assert ("older release" in cilia("upgrade", MOVE).err, control_plane(pinned)) == (True, "ab")


def test_move_waits_for_the_agents_even_without_the_option(cilia: Cilia, pinned: Kubernetes) -> None:
    status = pinned.workloads[0]["status"]
    pinned.before_command = lambda _: status.update(updatedNumberScheduled=int(bool(control_plane(pinned))))
    run = cilia("upgrade", MOVE, SHORT)
    assert (run.code, "cilia-agent: 0 updated" in run.err, control_plane(pinned)) == (1, True, "")


def test_upgrade_that_renames_the_cluster_is_refused(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.values = {}
    run = cilia("upgrade", "--set=cluster=east")
    assert (run.code, "keep the name 'local'" in run.err, kubernetes.changes) == (1, True, [])


def test_upgrade_restricts_automatic_placement_to_named_nodes_and_back(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.values, kubernetes.workloads = {}, [workload("server")]
    assert cilia("upgrade", "--control-plane=a").code == 0
    assert "'values': ['a']" in str(kubernetes.values["affinity"])
    assert not kubernetes.values["controlPlane"]
    assert cilia("upgrade", MOVE).code == 0
    assert not kubernetes.values["affinity"]


def test_values_of_a_failed_helm_upgrade_are_refused_and_can_be_corrected(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.values = {"cluster": "east", "controlPlane": [{"name": "gone", "address": "192.0.2.7"}]}
    kubernetes.workloads = [workload("server")]
    kubernetes.workloads[0]["metadata"]["annotations"]["cilia.io/cluster"] = "local"
    assert "keep the name 'local'" in cilia("upgrade").err
    assert "cannot pin it" in cilia("upgrade", "--set=cluster=local").err
    assert cilia("upgrade", "--set=cluster=local", MOVE).code == 0


@pytest.mark.parametrize("command", ["install", "upgrade"])
def test_control_plane_auto_is_refused_beside_values_that_pin(
    cilia: Cilia, kubernetes: Kubernetes, command: str
) -> None:
    kubernetes.values = {} if command == "upgrade" else None
    run = cilia(command, MOVE, "--set=controlPlane=nodes")
    assert ("values set controlPlane" in run.err, kubernetes.changes) == (True, [])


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


def test_interrupted_return_to_pinned_nodes_can_be_repeated_and_keeps_the_authority(
    cilia: Cilia, kubernetes: Kubernetes, backup: Path
) -> None:
    records = ["configmap/cilia-servers", "lease.coordination.k8s.io/cilia-manager", "secret/cilia-saved-a0"]
    listing = "\n".join(("secret/cilia-authority", *records))
    kubernetes.values, kubernetes.workloads = {"nodeSelector": {"pool": "system"}}, [workload("server")]
    kubernetes.outputs = {"get daemonset/cilia-etcd": "", "get secrets,configmaps,leases": listing}
    words = ("--cluster=k8s", "restore", str(backup), "--yes", "--control-plane=b")
    kubernetes.failures["deployments"] = "timed out"
    assert (cilia(*words).code, "mv unpacked" in str(kubernetes.commands)) == (1, False)
    kubernetes.workloads = []
    assert (cilia(*words).code, control_plane(kubernetes)) == (0, "b")
    assert kubernetes.values.keys() == {"controlPlane", "apiServers"}
    assert ["delete", *records] in [command[2:] for command in kubernetes.commands]


def test_authority_rotation_restarts_the_servers_first_and_the_agents_last(
    cilia: Cilia, kubernetes: Kubernetes
) -> None:
    data = {"cluster.crt": "eA==", "ca.crt": "eA=="}
    kubernetes.secrets, kubernetes.outputs = {"cilia-authority": data, "cilia-trust": data}, {"replace": {"data": data}}
    kubernetes.workloads = [workload("agent", "DaemonSet"), workload("control-plane"), workload("server")]
    assert cilia("--cluster=k8s", "pki", "rotate", "--authority=prepare").code == 0
    patched = [command[3:-1] for command in kubernetes.commands if "patch" in command]
    assert patched == [["deployment/cilia-server"], ["deployment/cilia-control-plane"], ["daemonset/cilia-agent"]]


def test_restore_cannot_end_pinned_placement(cilia: Cilia, pinned: Kubernetes, backup: Path) -> None:
    assert "keeps a pinned" in cilia("--cluster=k8s", "restore", str(backup), "--yes", MOVE).err


def test_backup_is_refused_while_etcd_is_rebuilt(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.servers, kubernetes.pods = Servers(epoch="new"), [pod("server", "a")]
    assert ("building a new etcd" in cilia("--cluster=k8s", "backup").err, kubernetes.changes) == (True, [])

"""Refusals of the maintenance commands. tests/kubernetes/kubeadm runs them on a real cluster."""

import asyncio
from pathlib import Path

import pytest

from cilia.contracts.servers import Servers
from tests.unit.cli.commands.kubernetes.conftest import Kubernetes, pod
from tests.unit.cli.commands.kubernetes.test_release import Cilia
from tests.unit.cli.commands.test_restore import save


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ui", "no hubble pod is ready"),
        ("backup", "no pod of cilia-server is ready"),
        ("backup --directory pki", "--directory pki: "),
        ("restore /no/such --yes", "/no/such: No such file"),
        ("restore db --name a", "--name a: this option needs --data-dir"),
        ("restore db --data-dir /no/such --timeout 5", "--timeout 5.0: this option is only for Kubernetes"),
        ("pki rotate", "--authority: required on Kubernetes"),
    ],
)
def test_rejected_kubernetes_maintenance_command_changes_nothing(
    cilia: Cilia, kubernetes: Kubernetes, line: str, message: str
) -> None:
    run = cilia("--cluster", "k8s", *line.split())
    assert (run.code > 0, message in run.err) == (True, True), run.err
    assert all("get" in command for command in kubernetes.commands)


def test_kubernetes_restore_fails_without_confirmation_or_matching_backup(
    cilia: Cilia, kubernetes: Kubernetes, tmp_path: Path
) -> None:
    restore = ("--cluster", "k8s", "restore", str(asyncio.run(save(tmp_path, "cilia/v1/local-2/key"))))
    assert "pass --yes" in cilia(*restore).err
    kubernetes.pods = [pod("server", "a", CILIA_CLUSTER="local")]
    assert "no data of the cluster 'local'" in cilia(*restore, "--yes").err
    assert "unpacked" not in str(kubernetes.commands)


def test_empty_backup_download_leaves_no_file(cilia: Cilia, kubernetes: Kubernetes, tmp_path: Path) -> None:
    kubernetes.pods, kubernetes.servers = [pod("server", "a")], Servers(epoch="e", etcd=("a",))
    assert "incomplete" in cilia("--cluster", "k8s", "backup", "--file", str(tmp_path / "cilia.db")).err
    assert not list(tmp_path.glob("*cilia.db*"))


def test_cilia_backup_suggests_the_restore_command_for_the_same_cluster(cilia, kubernetes, monkeypatch, tmp_path):
    monkeypatch.setattr("cilia.cli.commands.admin.backup.download_snapshot", lambda *_: 1)
    asyncio.run(save(tmp_path, "cilia/v1/east/key", "cilia.db"))
    run = cilia("--cluster", "k8s:east", "backup", "--file", str(tmp_path / "cilia.db"))
    assert "restore it with 'cilia --cluster k8s:east restore'" in run.err


def test_cilia_ui_error_names_listen_address_that_kubectl_cannot_reach(cilia: Cilia, kubernetes: Kubernetes) -> None:
    kubernetes.pods = [pod("hubble", "a", CILIA_WEB_LISTEN="192.0.2.1:80")]
    assert "web.listen is '192.0.2.1:80'" in cilia("--cluster", "k8s", "ui").err

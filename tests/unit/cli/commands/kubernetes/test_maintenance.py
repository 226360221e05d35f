"""Refusals of the maintenance commands. tests/kubernetes/scenarios runs them on a real cluster."""

import asyncio
from pathlib import Path

import pytest

from tests.unit.cli.commands.kubernetes.conftest import Kubernetes, node, pod
from tests.unit.cli.commands.kubernetes.test_release import Cilia, control_plane
from tests.unit.cli.commands.test_restore import save


@pytest.mark.parametrize(
    ("old", "ready", "new", "is_accepted"),
    [
        ("a", "a", "abc", True),
        ("a", "a", "ba", False),
        ("abc", "abc", "abd", True),
        ("abc", "ab", "abd", True),
        ("abc", "ac", "abd", False),
        ("abc", "abc", "ab", False),
    ],
)
def test_cilia_upgrade_stops_no_etcd_member_needed_for_quorum(
    cilia: Cilia, kubernetes: Kubernetes, old: str, ready: str, new: str, is_accepted: bool
) -> None:
    kubernetes.nodes = [node(name, f"192.0.2.{ord(name)}") for name in "abcd"]
    kubernetes.pods = [pod("etcd", name) for name in ready]
    cilia("install", "--control-plane", ",".join(old))
    run = cilia("upgrade", "--control-plane", ",".join(new))
    assert (run.code, control_plane(kubernetes)) == ((0, new) if is_accepted else (2, old))


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ui", "no hubble pod is ready"),
        ("backup", "no pod of cilia-nats is ready"),
        ("backup --directory pki", "--directory pki: "),
        ("restore /no/such --yes", "/no/such: No such file"),
        ("restore db --name a", "--name a: this option needs --data-dir"),
        ("restore db --data-dir /no/such --control-plane a", "--control-plane a: this option is only for Kubernetes"),
        ("pki rotate", "--authority: required on Kubernetes"),
    ],
)
def test_rejected_kubernetes_maintenance_command_changes_nothing(
    cilia: Cilia, kubernetes: Kubernetes, line: str, message: str
) -> None:
    run = cilia("--cluster", "k8s", *line.split())
    assert (run.code > 0, message in run.err) == (True, True), run.err
    assert all("get" in command for command in kubernetes.commands)


def test_kubernetes_restore_fails_without_confirmation_node_names_or_matching_backup(
    cilia: Cilia, kubernetes: Kubernetes, tmp_path: Path
) -> None:
    restore = ("--cluster", "k8s", "restore", str(asyncio.run(save(tmp_path, "cilia/v1/local-2/key"))))
    assert "pass --yes" in cilia(*restore).err
    assert "--control-plane '': expected node names" in cilia(*restore, "--control-plane=").err
    assert "no data of the cluster 'local'" in cilia(*restore, "--yes").err
    assert all("get" in command for command in kubernetes.commands)


def test_empty_backup_download_leaves_no_file(cilia: Cilia, kubernetes: Kubernetes, tmp_path: Path) -> None:
    kubernetes.pods = [pod("nats", "a")]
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

"""Backs up and restores a local cluster's etcd, by snapshot or by copying its data directory."""

import shutil
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.command_line import cilia

PEER: Final = "http://127.0.0.1:2380"


def copy_data(cluster: LocalCluster, backup: Path) -> None:
    """Kill etcd, copy its data directory, and start it again."""
    cluster.kill("etcd")
    shutil.copytree(data_directory(cluster), backup)
    cluster.start("etcd")


def save_snapshot(cluster: LocalCluster, backup: Path) -> None:
    """Have etcd write a snapshot."""
    _cilia("--cluster", cluster.layout.name, "backup", "--file", str(backup))


def put_data_back(cluster: LocalCluster, backup: Path) -> None:
    """Start etcd from a copy of its data directory."""
    cluster.kill("etcd")
    shutil.rmtree(data_directory(cluster))
    shutil.copytree(backup, data_directory(cluster))
    cluster.start("etcd")


def restore_snapshot(cluster: LocalCluster, backup: Path) -> None:
    """Start etcd from a snapshot."""
    cluster.kill("etcd")
    _cilia(
        "restore", str(backup), "--data-dir", str(data_directory(cluster)), "--name", "one", "--peers", f"one={PEER}"
    )
    cluster.start("etcd")


def data_directory(cluster: LocalCluster) -> Path:
    """Return where etcd has its data."""
    return cluster.layout.directory / "etcd"


def _cilia(*arguments: str) -> None:
    run = cilia(*arguments)
    assert run.returncode == 0, run.stderr

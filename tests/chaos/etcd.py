"""Saves, restores and deletes the data of a chaos run's etcd, whose directory is a mount point."""

import shutil
import subprocess
from pathlib import Path

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.faults.etcd_backups import data_directory
from tests.cluster.convergence import etcdctl


def first_backup(cluster: LocalCluster) -> Path:
    """Return the path of the backup from before the first round."""
    return cluster.layout.directory / "first-backup"


def save(cluster: LocalCluster, backup: Path) -> None:
    """Write a snapshot of the running etcd."""
    backup.unlink(missing_ok=True)
    _run(*etcdctl(cluster), "snapshot", "save", str(backup))


def replace_data(cluster: LocalCluster, backup: Path | None) -> None:
    """Replace the data of the stopped etcd with a snapshot, or with nothing."""
    data = data_directory(cluster)
    if (data / "member").exists():  # etcd may not have started since the previous loss
        shutil.rmtree(data / "member")
    if backup is not None:
        restored = data / "restored"
        flags = [flag for flag in cluster.process("etcd").command if flag.startswith(("--name", "--initial"))]
        _run("etcdctl", "snapshot", "restore", str(backup), f"--data-dir={restored}", *flags)
        (restored / "member").rename(data / "member")
        restored.rmdir()


def _run(*command: str) -> None:
    run = subprocess.run(command, check=False, capture_output=True, text=True)
    assert run.returncode == 0, f"{' '.join(command)}: {run.stderr}"

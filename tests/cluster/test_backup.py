"""Tests that ``cilia backup`` and ``restore`` are complete, verified, and refused when unsafe.

What a restore does to a cluster is in ``test_restore.py``.
"""

from base64 import b64encode
from pathlib import Path

import pytest

from cilia.cli.commands.admin.protections import read_state
from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.faults.etcd_backups import data_directory, restore_snapshot, save_snapshot
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.wait import block_until
from tests.cluster.test_faults import OTHER

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
ALTERS_CLUSTER = True
CLUSTER_CONFIG = Configuration(nodes=1, secure=True)


def test_backup_and_restore_work_on_cluster_with_tls(cluster: LocalCluster, policies: Policies, tmp_path: Path) -> None:
    backup = tmp_path / "backup.db"
    policies.apply(OTHER % (1, 8001))
    (tmp_path / "token").write_text("open-sesame!")
    assert not policies.cilia("secret", "create", "generic", "shop/a", f"--from-file=token={tmp_path}/token").returncode
    assert "secrets.key" in policies.cilia("backup", "--file", str(backup)).stderr
    assert backup.read_bytes().count(b64encode(b"open-sesame!")) == 0
    assert read_state(backup).has_authentication
    assert backup.stat().st_mode & 0o777 == 0o600, "it has everything"
    policies.apply(OTHER % (2, 8002))
    restore_snapshot(cluster, backup)
    block_until(lambda: "other-2" not in (listed := policies.cilia("policy", "list").stdout) and "other-1" in listed)
    block_until(lambda: "restore" in policies.cilia("policy", "history").stdout)
    assert "token" in policies.cilia("secret", "list").stdout
    assert list(data_directory(cluster).parent.glob("etcd.2*/member")), "what was is kept"


def test_failed_etcd_restore_loses_no_data(cluster: LocalCluster, policies: Policies, tmp_path: Path) -> None:
    backup, data = tmp_path / "backup.db", data_directory(cluster)
    save_snapshot(cluster, backup)
    running = policies.cilia("restore", str(backup), "--data-dir", str(data))
    assert (running.returncode, "stop it first" in running.stderr) == (1, True)
    again = policies.cilia("backup", "--file", str(backup))
    assert (again.returncode, "File exists" in again.stderr) == (1, True)
    whole = backup.read_bytes()
    for damaged in (b"", whole[:-1], whole[: len(whole) // 2], whole[:5000] + b"x" + whole[5001:]):
        backup.write_bytes(damaged)
        refused = policies.cilia("restore", str(backup), "--data-dir", str(tmp_path / "data"))
        assert refused.returncode == 2, refused.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["backup.db"]
    assert policies.cilia("restore", "/no/such", "--data-dir", str(tmp_path / "data")).returncode == 2
    assert not any(cluster.problems().values())

"""Egress gateway policies when etcd is restored from a backup, or loses all data."""

import shutil

import pytest

from laboratory.balancing.clients import ClientPath
from laboratory.egress.manifests import EGRESS_IPS, GATEWAYS, OTHER_IPS, floating_policy
from laboratory.faults.etcd_backups import data_directory, restore_snapshot, save_snapshot
from laboratory.wait import block_until
from tests.cluster.egress import BASE
from tests.cluster.egress.scene import expect_alive, source_of, targets

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
CLUSTER_CONFIG = BASE
ALTERS_CLUSTER = True


def test_egress_policy_outlasts_an_empty_etcd_and_returns_from_a_backup(scene, tmp_path):
    """This is one test, because a kind's first object is refused for a moment after a recovery."""
    scene.apply(floating_policy())
    check_empty_etcd(scene)
    save_snapshot(scene.cluster, tmp_path / "backup.db")
    scene.apply(floating_policy(addresses=OTHER_IPS))
    scene.expect(OTHER_IPS)
    restore_snapshot(scene.cluster, tmp_path / "backup.db")
    ways = [ClientPath(pod, target) for pod in scene.web for target in targets(scene.partner)]
    block_until(lambda: all(source_of(way, seconds=0.5) in EGRESS_IPS for way in ways), poll_seconds=0.1)
    scene.expect_log(EGRESS_IPS, OTHER_IPS)


def check_empty_etcd(scene):
    held = scene.hold()
    scene.cluster.kill("etcd")
    shutil.rmtree(data_directory(scene.cluster))
    scene.cluster.start("etcd")
    scene.wait_for_output("status", "applied-egress")
    scene.expect(EGRESS_IPS)
    scene.services.store(floating_policy())
    scene.cilia("status", "--wait", "--timeout=60")
    scene.wait_for(*GATEWAYS)
    scene.expect(EGRESS_IPS, scene.cluster.pod("node1", "shop", "later", {"app": "later"}), *scene.web)
    expect_alive(held)
    scene.expect_log(EGRESS_IPS)

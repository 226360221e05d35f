"""Neither a damaged file nor a restored or emptied etcd switches encryption off."""

import asyncio
import shutil
from contextlib import contextmanager

from cilia.contracts.keys import Keys
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from laboratory.encryption import encrypt
from laboratory.faults.etcd_backups import data_directory, restore_snapshot, save_snapshot
from laboratory.wait import block_until
from services.agent.base.datapath.loader.encryption import LOST_PLAN, PLAN_FILE, read_plan
from tests.cluster import encryption
from tests.cluster.encryption.nodes import NODES, are_peers, devices_of, public_keys, reboot, status_of, stopped
from tests.cluster.encryption.traffic import lossless_traffic, lossy_traffic, no_clear_text, pods_on
from tests.cluster.test_node_life import leave

CLUSTER_CONFIG = encryption.CLUSTER_CONFIG
ALTERS_CLUSTER = True


def test_agent_replaces_corrupt_encryption_state_file_without_packet_loss(encrypted):
    before, directory = public_keys(encrypted), encrypted.layout.node_state("node1")
    with no_clear_text(encrypted), lossless_traffic(encrypted, *pods_on(encrypted, "node1", "node2")):
        with stopped(encrypted, "agent/node1"):
            (directory / PLAN_FILE).write_text("{")
        block_until(lambda: read_plan(str(directory)) is not LOST_PLAN)
    assert public_keys(encrypted) == before


async def delete_plan(layout):
    async with connect_kvstore(EtcdConfig(endpoints=(layout.etcd,))) as etcd:
        await etcd.delete_many([Keys(layout.name).encryption])


def wait_for_state(cluster, state):
    block_until(lambda: status_of(cluster)["summary"] == state and are_peers(cluster), seconds=90)


@contextmanager
def control_plane_stopped(cluster):
    names = [name for name in cluster.state.processes if name.startswith("service/")]
    for name in names:
        cluster.kill(name)
    try:
        yield
    finally:
        for name in names:
            cluster.start(name, wait=False)
        block_until(lambda: not any(cluster.problems()[name] for name in names), seconds=90)


def test_lost_encryption_state_is_recovered_with_same_keys_and_no_packet_loss(encrypted):
    encrypt(encrypted, "rotate")
    before = public_keys(encrypted)
    with no_clear_text(encrypted), lossless_traffic(encrypted, *pods_on(encrypted, "node1", "node2")):
        with stopped(encrypted, "service/ipam-1"), encrypted.entered():
            asyncio.run(delete_plan(encrypted.layout))
        wait_for_state(encrypted, "on for pod traffic")
    assert public_keys(encrypted) == before


def test_restoring_etcd_backup_from_before_encryption_keeps_nodes_encrypting(encrypted, tmp_path):
    encrypt(encrypted, "disable")
    leave(encrypted, "node3")
    save_snapshot(encrypted, tmp_path / "backup.db")
    encrypt(encrypted, "enable")
    with no_clear_text(encrypted), lossy_traffic(pods_on(encrypted, "node1", "node2")) as traffic:
        with control_plane_stopped(encrypted):
            restore_snapshot(encrypted, tmp_path / "backup.db")
            encrypted.start("agent/node3", wait=False)
        wait_for_state(encrypted, "on for pod traffic")
        traffic.assert_encrypted(encrypted, "node1", "node2")
    with no_clear_text(encrypted):
        reboot(encrypted, "node2")
        with lossless_traffic(encrypted, *pods_on(encrypted, *NODES, app="new")):
            assert are_peers(encrypted)
    encrypt(encrypted, "disable")
    assert not any(devices_of(encrypted, node) for node in NODES)


def test_restoring_backup_of_encrypted_cluster_enables_encryption_on_restarting_agent(encrypted, tmp_path):
    pods = pods_on(encrypted, "node1", "node2")
    save_snapshot(encrypted, tmp_path / "backup.db")
    encrypt(encrypted, "disable")
    with stopped(encrypted, "agent/node1"), control_plane_stopped(encrypted):
        restore_snapshot(encrypted, tmp_path / "backup.db")
    wait_for_state(encrypted, "on for pod traffic")
    with lossy_traffic(pods) as traffic:
        traffic.assert_encrypted(encrypted, "node1", "node2")


def test_traffic_to_node_missing_from_wiped_etcd_is_never_cleartext(cluster, policies):
    encrypt(cluster, "enable", "--nodes")
    hosts = cluster.host("node1"), cluster.host("node2")
    with no_clear_text(cluster), lossy_traffic(hosts, pods_on(cluster, "node1", "node2")) as traffic:
        with stopped(cluster, "agent/node2"):
            cluster.kill("agent/node1")
            with control_plane_stopped(cluster), stopped(cluster, "etcd"):
                shutil.rmtree(data_directory(cluster))
            cluster.start("agent/node1", wait=False)
            block_until(lambda: not policies.cilia("recovery", "skip", "node/node2").returncode)
            block_until(lambda: "etcd has lost the node" in " ".join(policies.cilia("status").stdout.split()))
            traffic.wait_for_attempts()
        wait_for_state(cluster, "on for pod and node-to-node traffic")
        traffic.assert_encrypted(cluster, "node1", "node2")

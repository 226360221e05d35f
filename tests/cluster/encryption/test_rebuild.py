"""Tests an encrypted mesh in which one cluster loses a node and etcd during a key rotation."""

import asyncio
import os
import shutil

import pytest

from cilia.contracts.keys import Keys
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from cilia.store.replica.rebuild import begin_recovery
from laboratory.command_line import cilia
from laboratory.encryption import encrypt
from laboratory.faults.etcd_backups import data_directory
from laboratory.mesh import LocalMesh
from laboratory.wait import block_until
from services.agent.features.encryption.coverage import read_coverage
from services.kubernetes.saved.choice import SavedKeys
from tests.cluster.encryption.nodes import (
    are_peers,
    print_logs,
    public_keys,
    reboot,
    stopped,
    stragglers_of,
    wait_until_settled,
)
from tests.cluster.encryption.test_lost_state import control_plane_stopped
from tests.cluster.encryption.traffic import lossy_traffic, marked_traffic, no_clear_text, pods_on

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


@pytest.fixture
def clusters():
    mesh = LocalMesh.up([f"{name}-{os.getpid()}" for name in ("east", "west")], nodes=3, secure=False)
    yield mesh.clusters
    print_logs(*mesh.clusters)
    mesh.down()


async def read_saved_state(layout):
    async with connect_kvstore(EtcdConfig(endpoints=(layout.etcd,))) as etcd:
        return SavedKeys(layout.name).select((each.key, each.value) for each in (await etcd.range("cilia/"))[0])


async def write_saved_state(layout, saved):
    async with connect_kvstore(EtcdConfig(endpoints=(layout.etcd,)), timeout_seconds=60) as etcd:
        await etcd.put_many(saved.items())
        await begin_recovery(etcd, Keys(layout.name), after_history=0, has_saved_state=True)


def test_key_rotation_in_a_mesh_survives_a_rebuild_of_etcd_and_the_replacement_of_a_node(clusters):
    east, west = clusters
    layout, lost_address = east.layout, east.state.nodes[2].ipv4
    encrypt(west, "enable", "--no-wait")
    encrypt(east, "enable", "--nodes")
    wait_until_settled(west)
    (one, two), (remote,) = pods_on(east, "node1", "node2"), pods_on(west, "node1")
    pairs, old_keys = ((one, two), (one, remote), (east.host("node1"), east.host("node2"))), public_keys(*clusters)
    with lossy_traffic(*pairs) as first:
        first.wait_for_echoes()
    with east.entered():
        saved = asyncio.run(read_saved_state(layout))  # it lacks the rotation and the new keys
    with no_clear_text(*clusters), marked_traffic(*pairs) as traffic:
        east.kill("agent/node3")
        encrypt(west, "rotate", "--no-wait")
        block_until(lambda: stragglers_of(east).keys() == {"node3"})
        with control_plane_stopped(east):
            with stopped(east, "etcd"):
                shutil.rmtree(data_directory(east))
            with east.entered():
                asyncio.run(write_saved_state(layout, saved))
            west.freeze("service/mesh-1")  # the recovery waits for west, so it includes the deletion
        block_until(lambda: not cilia("--cluster", layout.name, "node", "delete", "node3", "--force").returncode)
        west.thaw("service/mesh-1")
        wait_until_settled(*clusters)
        block_until(lambda: lost_address not in read_coverage(str(layout.node_state("node1")))["nodes"].entries)
        reboot(east, "node3")
        block_until(lambda: are_peers(*clusters))
        (new,) = pods_on(east, "node3", app="new")
        with lossy_traffic((one, new), (remote, new)) as later:
            later.assert_encrypted(east, "node3")
    assert traffic.losses() == []
    assert not old_keys & public_keys(*clusters)

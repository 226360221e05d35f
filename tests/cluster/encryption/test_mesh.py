"""Tests that the clusters of a mesh enable encryption, rotate keys and disable it together."""

import json
import os
from functools import partial

import pytest

from cilia.cli.localcluster.mesh import connect, disconnect
from laboratory.command_line import cilia
from laboratory.encryption import encrypt
from laboratory.mesh import LocalMesh
from laboratory.partitions import Plane, cut
from laboratory.wait import block_until
from tests.cluster.encryption.nodes import (
    are_peers,
    dropping_input,
    print_logs,
    public_keys,
    stragglers_of,
    wait_until_settled,
)
from tests.cluster.encryption.traffic import lossy_traffic, marked_traffic, no_clear_text, pods_on

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


@pytest.fixture(params=["overlay", "native"])
def clusters(request):
    """Two clusters with TLS and permissions that are not connected yet."""
    names = [f"{name}-{os.getpid()}" for name in ("east", "west")]
    mesh = LocalMesh.up(names, agent_settings={"routing": request.param}, connected=False)
    yield mesh.clusters
    print_logs(*mesh.clusters)
    mesh.down()


def pairs_of(east, west):
    """Return a pair of pods within each cluster, and a pair that spans the two."""
    eastern, western = (pods_on(cluster, "node1", "node2") for cluster in (east, west))
    return eastern, western, (eastern[0], western[0])


def assert_encrypted(traffic, clusters):
    with no_clear_text(*clusters):
        for cluster in clusters:
            traffic.assert_encrypted(cluster, "node1", "node2")


def rotate(cluster, clusters):
    old = public_keys(*clusters)
    encrypt(cluster, "rotate")
    wait_until_settled(*clusters)
    assert not old & public_keys(*clusters)
    assert are_peers(*clusters)


@pytest.fixture
def closed_gateways(clusters):
    """West's input chains drop all that comes from east's pod network, including the probes."""
    east, west = clusters
    nodes = json.loads(cilia("--cluster", east.layout.name, "node", "list", "-o", "json").stdout)
    blocks = ", ".join(each for node in nodes for each in node["pod_cidrs"] if ":" not in each)
    match = f"ip saddr {{ {blocks} }} ct state new"
    with dropping_input(west, "node1", match), dropping_input(west, "node2", match):
        yield


@pytest.mark.usefixtures("closed_gateways")
def test_cluster_mesh_loses_no_packet_on_encryption_enable_key_rotation_or_disable(clusters):
    east, west = clusters
    connecting = cilia("--cluster", east.layout.name, "mesh", "connect", west.layout.name, "--wait")
    assert connecting.returncode == 0, connecting.stderr
    pairs = pairs_of(east, west)
    with lossy_traffic(*pairs) as first:
        first.wait_for_echoes()
    with marked_traffic(*pairs) as traffic:
        encrypt(east, "enable", "--no-wait")
        block_until(lambda: stragglers_of(east).keys() == {f"{west.layout.name}/"})
        traffic.wait_for_echoes()
        encrypt(west, "enable")
        wait_until_settled(east)
        with no_clear_text(*clusters):
            for cluster in clusters:
                rotate(cluster, clusters)
                assert_encrypted(traffic, clusters)
        encrypt(east, "disable", "--no-wait")
        block_until(lambda: stragglers_of(east).keys() == {f"{west.layout.name}/"})
        traffic.wait_for_echoes()
        encrypt(west, "disable")
        wait_until_settled(east)
    assert traffic.losses() == []


def test_clusters_can_join_and_leave_mesh_despite_different_key_rotation_counts(clusters):
    east, west = clusters
    for change in ("enable", "rotate", "rotate", "rotate"):
        encrypt(east, change)
    encrypt(west, "enable")
    *local, across = pairs_of(east, west)
    with no_clear_text(*clusters), marked_traffic(*local) as traffic:
        connect(east, west)
        with lossy_traffic(across) as first:
            block_until(lambda: are_peers(*clusters), seconds=120)
            wait_until_settled(*clusters)
            first.wait_for_echoes()
        with marked_traffic(across) as remote:
            rotate(west, clusters)
            assert_encrypted(remote, clusters)
        disconnect(east, west)
        block_until(lambda: are_peers(east) and are_peers(west))
    assert traffic.losses() + remote.losses() == []


def test_mesh_commands_and_status_name_blocked_paths_between_clusters(clusters):
    east, west = clusters
    run = partial(cilia, "--cluster", east.layout.name)
    cause = f"the pod network of cluster {west.layout.name} does not reply"
    with cut(east, west, Plane.DATA):
        connecting = run("mesh", "connect", west.layout.name, "--wait", "--timeout", "15")
        assert (connecting.returncode, cause in connecting.stderr) == (3, True), connecting.stderr
        assert cause in run("mesh", "check", "-o", "json").stdout
        block_until(lambda: cause in run("status", "-o", "json").stdout, seconds=60)
    connect(east, west)
    block_until(lambda: cause not in run("status", "-o", "json").stdout, seconds=60)
    with marked_traffic(pairs_of(east, west)[-1]) as traffic:
        with dropping_input(west, "node1", f'iifname "cilia_wg0" ip saddr {east.host("node1").ipv4}'):
            for cluster in clusters:
                encrypt(cluster, "enable", "--no-wait")
            advice = f"{west.layout.name}/node1; the firewall must"
            block_until(lambda: advice in stragglers_of(east).get("node1", ""), seconds=60)
        wait_until_settled(*clusters)
    assert traffic.losses() == []

"""A pod of a local cluster tries to reach etcd and NATS, which without TLS would let it in."""

import os
import socket
import stat
from collections.abc import Iterator

import pytest

from cilia.cli.localcluster.layout import HUB_ADDRESS, netns_path
from cilia.runtime.net.netns import inside
from laboratory.cluster import LocalCluster
from laboratory.command_line import cilia
from laboratory.policies import Policies

pytestmark = pytest.mark.cluster

WAY_TO_THE_HUB = f"""
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: hub, namespace: shop}}
spec: {{endpointSelector: {{}}, egress: [{{toCIDR: [{HUB_ADDRESS}/32]}}]}}
"""


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[LocalCluster]:
    name = f"hub-{os.getpid()}"
    started = cilia("cluster", "up", "--name", name, "--nodes", "1", "--insecure")
    assert started.returncode == 0, started.stderr
    cluster = LocalCluster.open(name)
    yield cluster
    cluster.down()


def reaches(network: str, port: int, seconds: float) -> bool:
    with inside(netns_path(network)), socket.socket() as client:
        client.settimeout(seconds)
        return client.connect_ex((str(HUB_ADDRESS), port)) == 0


@pytest.mark.parametrize("change", ["list", "apply -f - --wait", "mode never --wait"])
def test_pod_cannot_reach_etcd_or_nats_regardless_of_policy(
    cluster: LocalCluster, policies: Policies, change: str
) -> None:
    thief = cluster.pod("node1", "shop", "thief", {})
    assert policies.cilia("policy", *change.split(), text=WAY_TO_THE_HUB).returncode == 0
    for port in (2379, 4222):
        assert reaches(cluster.layout.namespace("node1"), port, 30)
        assert not reaches(thief.network, port, 0.3)
    explained = policies.cilia("policy", "explain", "--from", thief.name, "--to", str(HUB_ADDRESS), "--port", "2379")
    assert "denied: such packets are always dropped" in explained.stdout


def test_local_cluster_files_are_readable_only_by_root(cluster: LocalCluster) -> None:
    for directory in (cluster.layout.directory, cluster.layout.directory.parent):
        assert stat.S_IMODE(directory.stat().st_mode) == 0o700

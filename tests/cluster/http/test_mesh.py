"""HTTP rules between clusters, with encryption and authentication."""

import os

import pytest

from laboratory.encryption import encrypt
from laboratory.mesh import LocalMesh
from laboratory.policies import Policies
from laboratory.wait import block_until
from tests.cluster.http.web import PUBLIC, assert_filtered, connect, policy, serving, status

pytestmark = pytest.mark.cluster


@pytest.fixture
def clusters(envoy):
    names = [f"{name}-{os.getpid()}" for name in ("east", "west")]
    mesh = LocalMesh.up(names, nodes=1, agent_settings={"proxy-envoy": str(envoy)})
    yield mesh.clusters
    mesh.down()


def pods_of(cluster, app):
    return [{"matchLabels": {"app": app, "io.cilium.k8s.policy.cluster": cluster.layout.name}}]


def test_http_rules_apply_across_clusters_while_encryption_is_enabled(clusters):
    east, west = clusters
    client, server = east.pod("node1", "shop", "a", {"app": "client"}), west.pod("node1", "shop", "b", {"app": "web"})
    peers = {"fromEndpoints": pods_of(east, "client")}
    required = peers | {"authentication": {"mode": "required"}}
    Policies(east).apply(policy("egress", {"method": "GET|POST"}, peers={"toEndpoints": pods_of(west, "web")}))
    Policies(west).apply(policy("ingress", PUBLIC, peers=peers))
    with serving(server) as seen:
        block_until(lambda: status(client, server.ipv4, seconds=2) == 200)
        with connect(client, server.ipv4) as connection:
            assert [connection.status(), connection.status(method="PUT")] == [200, 403]
            encrypt(east, "enable", "--no-wait")
            encrypt(west, "enable")
            assert connection.status(method="POST", body=bytes(100_000)) == 200
        Policies(west).apply(policy("ingress", PUBLIC, peers=required))
        for address in server.addresses:
            assert_filtered(client, address)
        assert {each.source for each in seen} == set(client.addresses)

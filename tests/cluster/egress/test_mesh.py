"""An egress gateway policy for all destinations, in one of two connected clusters."""

import os
from contextlib import ExitStack, closing

import pytest

from cilia.cli.localcluster.external_host import create_external_host
from laboratory.balancing.clients import ClientPath
from laboratory.egress.manifests import EGRESS_IPS, ENABLED, floating_policy
from laboratory.mesh import LocalMesh
from laboratory.wait import block_until
from tests.cluster.egress.scene import Scene, source_of, targets
from tests.cluster.encryption.nodes import print_logs

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


@pytest.mark.parametrize("routing", ["overlay", "native"])
def test_remote_cluster_is_reached_without_the_gateway(routing):
    """Both clusters have a node with the gateway's name."""
    names, agents = [f"{name}-{os.getpid()}" for name in ("east", "west")], ENABLED | {"routing": routing}
    with ExitStack() as stack:
        mesh = LocalMesh.up(names, agent_settings=agents, service_settings={"loadbalancer": ENABLED})
        stack.callback(mesh.down)
        stack.callback(print_logs, *mesh.clusters)
        east, west = mesh.clusters
        create_external_host(east.layout, east.state.nodes)
        scene = stack.enter_context(closing(Scene(east)))
        pod, host = west.pod("node2", "shop", "remote", {"app": "web"}), west.host("node2")
        ways = [ClientPath(pod, target) for target in targets(scene.web[0])]
        for server in (pod, host):
            scene.backends.serve(server)
            ways += [ClientPath(scene.client, target) for target in targets(server)]
        block_until(lambda: all(isinstance(source_of(way, seconds=1), str) for way in ways))
        before = {repr(way): source_of(way) for way in ways}
        scene.apply(floating_policy("node2"), gateways=["node2"])
        assert {repr(way): source_of(way) for way in ways} == before
        scene.expect(EGRESS_IPS)
        scene.expect_log(EGRESS_IPS)

"""Names of global Services in a mesh."""

import os

import pytest

from laboratory.balancing.control import Services
from laboratory.balancing.manifests import service
from laboratory.mesh import LocalMesh
from laboratory.wait import block_until
from tests.cluster.lookups import look_up


@pytest.mark.timeout(600)
def test_headless_global_service_resolves_to_backends_of_all_clusters(request):
    names = [f"{name}-{os.getpid()}" for name in ("east", "west")]
    mesh = LocalMesh.up(names, nodes=1, agent_settings={"names-enabled": "true"})
    request.addfinalizer(mesh.down)
    near, far = (cluster.pod("node1", "shop", "web-1", {"app": "web"}) for cluster in mesh.clusters)
    for cluster in mesh.clusters:
        headless = service("peers", {"global": "true"}, type="ClusterIP", clusterIP="None")
        Services(cluster).apply(headless, service("web", {"global": "true"}, type="ClusterIP"))
    block_until(lambda: look_up(near, "peers.shop.svc.clusterset.local") == sorted([near.ipv4, far.ipv4]))
    assert look_up(near, "peers.shop.svc.cluster.local") == [near.ipv4]
    assert look_up(near, f"web-1.{names[1]}.peers.shop.svc.clusterset.local") == [far.ipv4]
    assert block_until(lambda: look_up(near, "web.shop.svc.clusterset.local")) == look_up(
        near, "web.shop.svc.cluster.local"
    )

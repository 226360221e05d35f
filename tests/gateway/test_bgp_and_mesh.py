"""A gateway whose address a router learns by BGP, and whose backend is in another cluster."""

import json
import os
from contextlib import ExitStack, closing

import pytest

from cilia.cli.localcluster.layout import HUB_ADDRESS
from cilia.cli.localcluster.machine import Machine
from laboratory.balancing.manifests import address_pool, service
from laboratory.bgp.fabric import Fabric
from laboratory.bgp.manifests import advertisement, cluster_config, peer_config
from laboratory.kubernetes.gateway_api import gateway, route
from laboratory.mesh import LocalMesh
from laboratory.policies import Policies
from laboratory.programs.envoy import envoy_path
from laboratory.wait import block_until
from tests.cluster.http.web import PORT, serving, status

pytestmark = pytest.mark.cluster

ADDRESS = "198.18.0.9"
WEB = service("web", {"global": "true"}, type="ClusterIP", ports=[{"port": 80, "targetPort": PORT}])


def apply(cluster, *objects):
    text = "\n---\n".join(map(json.dumps, objects))
    done = Policies(cluster).cilia("apply", "-f", "-", "--wait", "--timeout", "120s", text=text)
    assert done.returncode == 0, done.stdout + done.stderr


def admit(cluster, name):
    labels = {"io.cilium.k8s.policy.cluster": cluster.layout.name, "io.cilium.k8s.policy.gateway": name}
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"endpointSelector": {}, "ingress": [{"fromEndpoints": [{"matchLabels": labels}]}]},
    }


def test_gateway_announced_by_bgp_reaches_a_remote_backend_whose_policy_names_it():
    names = [f"{each}{os.getpid()}" for each in ("gwa", "gwb")]
    with ExitStack() as stack:
        mesh = LocalMesh.up(names, nodes=1, agent_settings={"proxy-envoy": str(envoy_path())})
        stack.callback(mesh.down)
        here, there = mesh.clusters
        fabric = stack.enter_context(closing(Fabric(here)))
        fabric.router.configure("remote-as external", peers=fabric.ipv4)
        stack.enter_context(serving(there.pod("node1", "shop", "web", {"app": "web"})))
        apply(there, WEB, admit(here, "cilium-gateway-web"))
        pool = address_pool(blocks=[{"cidr": f"{ADDRESS}/32"}])
        apply(here, pool, cluster_config(), peer_config(), advertisement(), WEB, gateway(), route())
        block_until(lambda: fabric.router.next_hops(ADDRESS))
        router = Machine(name="hub", ipv4=str(HUB_ADDRESS), network=here.layout.hub)
        block_until(lambda: status(router, ADDRESS, "/", port=80) == 200)
        apply(there, admit(here, "cilium-gateway-other"))
        assert status(router, ADDRESS, "/", port=80, seconds=2) != 200

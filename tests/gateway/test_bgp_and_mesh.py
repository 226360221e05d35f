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


def check_egress(here, there):
    """A local client needs a rule for the remote backend, and a remote client for the gateway."""
    rows = json.loads(Policies(here).cilia("endpoint", "list", "-A", "-o", "json").stdout)
    (replica,) = (each["ipv4"] for each in rows if "gateway" in each["name"])
    in_here, in_there = ({"io.cilium.k8s.policy.cluster": each.layout.name} for each in (here, there))
    for cluster, outcome, too_wide, enough in (
        (here, 403, in_here, in_there | {"app": "web"}),
        (there, "dropped", in_here, in_here | {"io.cilium.k8s.policy.gateway": "cilium-gateway-web"}),
    ):
        client = cluster.pod("node1", "shop", "client", {"app": "client"})
        block_until(lambda: status(client, replica, "/", port=80, seconds=1) == 200)  # noqa: B023 (called at once)
        for labels, expected in ((enough, 200), (too_wide, outcome)):
            spec = {
                "endpointSelector": {"matchLabels": {"app": "client"}},
                "egress": [{"toEndpoints": [{"matchLabels": labels}]}],
            }
            apply(cluster, admit(here, "") | {"metadata": {"name": "client", "namespace": "shop"}, "spec": spec})
            assert status(client, replica, "/", port=80, seconds=3) == expected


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


def test_egress_policy_holds_for_a_remote_backend_and_for_a_remote_client():
    names = [f"{each}{os.getpid()}" for each in ("gwc", "gwd")]
    with ExitStack() as stack:
        mesh = LocalMesh.up(names, nodes=1, agent_settings={"proxy-envoy": str(envoy_path())})
        stack.callback(mesh.down)
        here, there = mesh.clusters
        stack.enter_context(serving(there.pod("node1", "shop", "web", {"app": "web"})))
        apply(there, WEB)
        apply(here, address_pool(blocks=[{"cidr": f"{ADDRESS}/32"}]), WEB, gateway(), route())
        check_egress(here, there)

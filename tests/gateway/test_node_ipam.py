"""Gateways and Ingresses on the nodes' own addresses."""

import os
from contextlib import ExitStack

import pytest

from laboratory.balancing.manifests import service
from laboratory.cluster import LocalCluster
from laboratory.kubernetes.gateway_api import gateway, ingress, route
from laboratory.policies import Policies
from laboratory.programs.envoy import envoy_path
from tests.cluster.http.web import PORT, serving, status
from tests.gateway.test_bgp_and_mesh import apply

pytestmark = pytest.mark.cluster

WEB = service(type="ClusterIP", ports=[{"port": 80, "targetPort": PORT}])


def on_node(name):
    return {"io.cilium.nodeipam/match-node-labels": f"kubernetes.io/hostname={name}"}


def test_gateway_and_ingress_serve_port_80_at_the_addresses_of_their_selected_nodes():
    with ExitStack() as stack:
        cluster = LocalCluster.up(
            f"gwn{os.getpid()}",
            nodes=2,
            replicas=1,
            external_host=True,
            agent_settings={"proxy-envoy": str(envoy_path())},
            service_settings={"loadbalancer": {"node-ipam": "default", "gateway-replicas": "1"}},
        )
        stack.callback(cluster.down)
        stack.enter_context(serving(cluster.pod("node1", "shop", "web", {"app": "web"})))
        second = ingress()
        second["metadata"]["annotations"] = on_node("node2")
        apply(cluster, WEB, gateway(infrastructure={"annotations": on_node("node1")}), route(), second)
        for kind, node in (("gateway", "node1"), ("ingress", "node2")):
            address = cluster.host(node).ipv4
            assert address in Policies(cluster).cilia("get", kind, "-A").stdout
            assert status(cluster.external_host(), address, "/", port=80) == 200

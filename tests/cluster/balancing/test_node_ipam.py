"""LoadBalancers on the nodes' own addresses, under real traffic."""

import json

import pytest

from cilia.contracts.services import NODE_CLASS, SERVICES
from laboratory.balancing.clients import REFUSED, Target, ask, outcome
from laboratory.balancing.manifests import PORT, TARGET_PORT, service
from laboratory.bgp.manifests import l2_policy
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind

pytestmark = pytest.mark.cluster
CLUSTER_CONFIG = Configuration(nodes=2, external_host=True, loadbalancer_settings=(("node-ipam", "enabled"),))
SSH = 22


def wait_for_nodes(site, *nodes):
    wanted = {address for each in nodes for address in site.cluster.host(each).addresses}
    block_until(lambda: set(site.services.read(SERVICES)["shop/web"].balancer_ips) == wanted)
    assert site.services.wait().complete


def test_all_clients_reach_a_service_at_node_addresses_and_the_nodes_keep_their_other_ports(site):
    second, cilia = site.cluster.host("node2"), Policies(site.cluster).cilia
    site.backends.serve(second, SSH)
    site.services.apply(l2_policy())
    row = site.expose(loadBalancerClass=NODE_CLASS)
    wait_for_nodes(site, "node1", "node2")
    ssh = service("ssh", loadBalancerClass=NODE_CLASS, ports=[{"port": SSH, "targetPort": TARGET_PORT}])
    done = cilia("apply", "-f", "-", "--wait", "--timeout", "2s", text=json.dumps(ssh))
    assert done.returncode
    assert "spec.ports[0].port: 22 is reserved for the nodes" in done.stdout + done.stderr
    for client in (site.world, site.client, site.node):
        for target in site.targets(row, Kind.LOAD_BALANCER):
            assert {ask(client, target).backend for _ in range(30)} == {"shop/web1", "shop/web2"}
        for address in second.addresses:
            assert ask(client, Target(address, SSH)).backend == second.name
            assert outcome(client, Target(address, PORT + 1)) == REFUSED
    assert "those of the nodes" in cilia("service", "get", "shop/web").stdout
    assert "shop/web" in cilia("policy", "explain", "shop/client", second.ipv4, "--port", str(PORT)).stdout
    assert "shop/web" not in cilia("policy", "explain", "shop/client", second.ipv4, "--port", str(SSH)).stdout


def test_node_addresses_of_a_service_follow_its_selector_and_its_local_backends(site):
    first, second = site.node, site.cluster.host("node2")
    selector = {"io.cilium.nodeipam/match-node-labels": "kubernetes.io/hostname=node2"}
    site.expose("web", selector, loadBalancerClass=NODE_CLASS)
    wait_for_nodes(site, "node2")
    assert outcome(site.world, Target(first.ipv4, PORT)) == REFUSED
    site.expose(loadBalancerClass=NODE_CLASS, externalTrafficPolicy="Local", selector={"app": "moving"})
    moving = site.add_backend("node1", "first", "moving")
    wait_for_nodes(site, "node1")
    site.add_backend("node2", "second", "moving")
    wait_for_nodes(site, "node1", "node2")
    site.remove(moving)
    wait_for_nodes(site, "node2")
    for address, own in zip(second.addresses, site.world.addresses, strict=True):
        assert ask(site.world, Target(address, PORT))[:2] == ("shop/second", own)


def test_service_at_node_addresses_reaches_backends_that_listen_on_those_addresses(site):
    hosts = site.node, site.cluster.host("node2")
    for host in hosts:
        site.backends.serve(host)
    ports, backends = [{"port": TARGET_PORT}], [each.ipv4 for each in hosts]
    site.expose(loadBalancerClass=NODE_CLASS, selector=None, ports=ports, backends=backends)
    for client in (site.world, site.client, site.node):
        answers = {ask(client, Target(site.node.ipv4, TARGET_PORT)).backend for _ in range(40)}
        assert answers == {each.name for each in hosts}

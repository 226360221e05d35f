"""Pods reach the ports that the host's own NAT rules forward."""

import pytest

from cilia.kernel.datapath.features import reads_kernel_context
from laboratory.policies import Policies
from tests.cluster.hosts.checks import failures, sources, ways_to
from tests.cluster.hosts.host_nat import publish, servers_of, ways_through

pytestmark = pytest.mark.cluster

FROM_APP = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: web}}, ingress: [{fromEndpoints: [{matchLabels: {app: client}}]}]}
"""
needs_kernel_skb = pytest.mark.skipif(not reads_kernel_context(), reason="NAT by br_netfilter is invisible to BPF")


def test_pod_reaches_servers_that_its_own_node_publishes(site, container, undo):
    publish(site, undo, servers_of(site, container))
    assert failures(ways_through(site, site.client, 8001, 8002, 8003, 8004), datagram_bytes=1200) == {}
    assert sources(ways_through(site, site.client, 8001, 8002, 8003)) == set(site.client.addresses)


@needs_kernel_skb
def test_pod_reaches_servers_that_its_own_node_publishes_with_masquerading(site, container, undo):
    publish(site, undo, servers := servers_of(site, container), masquerades=True)
    assert failures(ways_through(site, site.client, *servers), datagram_bytes=1200) == {}


def test_pod_reaches_servers_that_another_node_publishes(site, container, undo):
    publish(site, undo, servers_of(site, container))
    assert failures(ways_through(site, site.web[1], 8001, 8002), datagram_bytes=1200) == {}


@needs_kernel_skb
def test_container_reaches_pod_directly_and_at_its_published_port(site, container, undo):
    publish(site, undo, {8002: site.web[0]})
    ways = ways_through(site, container, 8002) + ways_to(container, *site.web[0].addresses)
    assert failures(ways, datagram_bytes=1200) == {}


def test_ingress_policy_of_a_published_pod_sees_the_client_pod(site, undo):
    publish(site, undo, {8002: site.web[0], 8003: site.web[1]})
    other, policies = site.add_backend("node1", "other", "other"), Policies(site.cluster)
    undo.callback(policies.delete_all)
    policies.apply(FROM_APP)
    assert failures(ways_through(site, site.client, 8002, 8003), datagram_bytes=1200) == {}
    denied = ways_through(site, other, 8002, 8003)
    assert len(failures(denied, seconds=0.2, datagram_bytes=1200)) == len(denied)


def test_policy_that_admits_nodes_denies_a_pod_at_a_port_that_another_node_publishes(site, undo):
    publish(site, undo, {8002: site.web[0]})
    policies = Policies(site.cluster)
    undo.callback(policies.delete_all)
    policies.apply(FROM_APP.replace("fromEndpoints: [{matchLabels: {app: client}}]", "fromEntities: [remote-node]"))
    denied = ways_through(site, site.web[1], 8002)
    assert len(failures(denied, seconds=0.2, datagram_bytes=1200)) == len(denied)

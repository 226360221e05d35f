"""Pods and nodes keep their identity at the ports that another node forwards to its pods."""

import json
import socket
from contextlib import closing

import pytest

from laboratory.balancing.manifests import PROTOCOLS, TARGET_PORT, service
from laboratory.policies import Policies
from tests.cluster.hosts.checks import failures, sources, wait_until_working, ways_to
from tests.cluster.hosts.host_nat import publish, ways_through

pytestmark = pytest.mark.cluster

HOST_PORT, DNAT_PORT = 8001, 8002
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec: {endpointSelector: {matchLabels: {name: web1}}, %s}
"""
ADMITTED = {
    "ingress: [{fromEntities: [all]}], ingressDeny: [{fromEntities: [cluster]}]": {"world"},
    "ingress: [{fromEntities: [cluster]}]": {"pod", "node"},
    "ingress: [{fromEntities: [remote-node]}]": {"node"},
    "ingress: [{fromEndpoints: [{matchLabels: {name: web2}}]}]": {"pod"},
}


@pytest.fixture(params=["clear", "encrypted"])
def policies(request, site, undo):
    policies = Policies(site.cluster)
    if request.param == "encrypted":
        undo.callback(policies.cilia, "encrypt", "disable", "--wait")
        enabled = policies.cilia("encrypt", "enable", "--wait")
        assert enabled.returncode == 0, enabled.stderr
    undo.callback(policies.delete_all)
    return policies


def predict(policies, client, address):
    """Return the verdicts of ``policy explain`` and of ``service trace`` for the host port."""
    explained = policies.cilia("policy", "explain", client.removeprefix("node/"), address, str(HOST_PORT), "-o", "json")
    traced = policies.cilia("service", "trace", "--from", client, "--to", f"{address}:{HOST_PORT}", "-o", "json")
    (backend,) = json.loads(traced.stdout)["backends"]
    return json.loads(explained.stdout)["allowed"], backend["policy"]["allowed"]


def test_pods_and_nodes_keep_their_identity_at_another_nodes_host_port_and_dnat_rule(site, policies, undo):
    ports = [{"name": each, "protocol": each.upper(), "port": TARGET_PORT, "hostPort": HOST_PORT} for each in PROTOCOLS]
    site.services.apply(service(type="ClusterIP", selector={"name": "web1"}, ports=ports))
    publish(site, undo, {DNAT_PORT: site.web[0]})
    clients = {"pod": site.web[1], "node": site.cluster.host("node2"), "world": site.world}
    ways = {kind: ways_through(site, client, HOST_PORT, DNAT_PORT) for kind, client in clients.items()}
    for rule, admitted in ADMITTED.items():
        policies.apply(POLICY % rule)
        for kind, some in ways.items():
            if kind in admitted:
                assert failures(some, datagram_bytes=1000) == {}, (rule, kind)
            else:
                assert len(failures(some, seconds=0.1, datagram_bytes=1000)) == len(some), (rule, kind)
        for kind, name in (("pod", "shop/web2"), ("node", "node/node2")):
            assert predict(policies, name, site.node.ipv4) == (kind in admitted,) * 2, (rule, kind)
    policies.delete_all()
    site.backends.serve(site.node)
    wait_until_working(to_node := ways_to(site.web[1], *site.node.addresses))
    assert sources(to_node) == set(site.web[1].addresses)


def test_udp_server_on_all_addresses_of_a_node_replies_to_a_remote_pod_from_the_called_address(site):
    with closing(site.node.listen(9001, socket.SOCK_DGRAM)) as server:
        server.settimeout(5)
        for address in site.node.addresses:
            with site.web[1].open_socket(socket.SOCK_DGRAM, to=address) as client:
                client.settimeout(5)
                client.connect((address, 9001))
                client.send(b"?")
                server.sendto(b"!", server.recvfrom(1)[1])  # the route chooses the source
                assert client.recv(1) == b"!"

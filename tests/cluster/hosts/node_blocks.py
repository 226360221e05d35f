"""A check that an ingress ipBlock matches another node by that node's own address."""

import json
from ipaddress import ip_network

from laboratory.balancing.clients import ClientPath
from laboratory.balancing.manifests import TARGET_PORT
from laboratory.policies import Policies
from services.agent.core.balancer.frontends import Kind
from tests.cluster.hosts.checks import failures, ways_to

POLICY = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web, namespace: shop}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{from: %s}]}
"""


def admit(site, blocks):
    Policies(site.cluster).apply(POLICY % json.dumps([{"ipBlock": each} for each in blocks]))


def is_explained_as_allowed(site):
    shown = Policies(site.cluster).cilia("policy", "explain", "node1", "shop/web2", f"{TARGET_PORT}/TCP", "-o", "json")
    return json.loads(shown.stdout)["allowed"]


def are_dropped(ways):
    ways = [way for way in ways if way.target.protocol == "tcp"]
    return len(failures(ways, seconds=0.2)) == len(ways)


def check_ip_block_matches_node(site):
    """Leave a policy that admits only node1 to the pods ``web``."""
    row, server = site.expose(selector={"name": "web2"}), site.web[1]
    own = [str(ip_network(each)) for each in site.node.addresses]
    ways = ways_to(site.node, *server.addresses)
    ways += [ClientPath(site.node, each) for each in site.targets(row, Kind.CLUSTER_IP)]
    admit(site, [{"cidr": "0.0.0.0/0", "except": own[:1]}, {"cidr": "::/0", "except": own[1:]}])
    assert are_dropped(ways)
    assert not is_explained_as_allowed(site)
    admit(site, [{"cidr": each} for each in own])
    assert failures(ways) == {}
    assert is_explained_as_allowed(site)
    assert are_dropped(ways_to(site.client, *server.addresses))
    assert are_dropped(ClientPath(site.world, each) for each in site.targets(row, Kind.NODE_PORT))

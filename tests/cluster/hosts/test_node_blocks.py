"""An ingress ipBlock matches another node in the same way in both routing modes."""

import json

import pytest

from cilia.cli.localcluster.mesh import routing_of
from laboratory.policies import Policies
from tests.cluster.hosts.host_nat import publish, ways_through
from tests.cluster.hosts.node_blocks import are_dropped, check_ip_block_matches_node

pytestmark = pytest.mark.cluster


def test_ip_block_of_a_node_admits_the_node_but_not_its_pods_or_clients(site, undo):
    policies = Policies(site.cluster)
    undo.callback(policies.delete_all)
    check_ip_block_matches_node(site)
    flows = policies.cilia("observe", "--to-pod", "shop/web2", "--verdict", "FORWARDED", "--last", "50", "-o", "json")
    rows = map(json.loads, flows.stdout.splitlines())
    assert "NetworkPolicy/shop/web" in {row["policy"] for row in rows if "reserved:remote-node" in row["source_labels"]}
    if routing_of(site.cluster) == "overlay":  # without a tunnel, node2 sees only node1's address
        publish(site, undo, {8003: site.web[1]}, masquerades=True)
        assert are_dropped(ways_through(site, site.world, 8003) + ways_through(site, site.client, 8003))

"""Deletes nodes that look like a cloud's, whose addresses therefore have rows in two tables."""

import pytest

from cilia.contracts.agent import MapContents, MapQuery
from laboratory.wait import wait_until

pytestmark = pytest.mark.cluster

ALTERS_CLUSTER = True
ANY_ADDRESS = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: any-address}
spec:
  podSelector: {}
  policyTypes: [Egress]
  egress:
    - to: [{ipBlock: {cidr: 0.0.0.0/0}}, {podSelector: {}}]
"""


async def test_agents_keep_running_when_a_labelled_node_is_deleted(cluster, policies):
    policies.apply(ANY_ADDRESS)

    def tunnels(node):
        entries = cluster.agent_call(node, "map-get", MapQuery("cilia_ipcache", 10_000), MapContents).entries
        return {value["tunnel"] for _, value in entries}

    address = cluster.state.nodes[2].ipv4
    assert address in tunnels("node1") & tunnels("node2")
    cluster.kill("agent/node3")
    assert policies.cilia("node", "delete", "node3", "--force").returncode == 0
    await wait_until(lambda: address not in tunnels("node1") | tunnels("node2"))

    assert cluster.pod("node1", "default", "web", {"app": "web"}).ipv4
    assert {name for name, problem in cluster.problems().items() if problem} == {"agent/node3"}

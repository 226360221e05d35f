"""Tests that a node gets another address block when needed, and delays reuse of freed addresses."""

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.agent import AgentStatus, EndpointReference
from cilia.contracts.messages import Empty
from laboratory.traffic.attempts import reaches_icmp
from tests.cluster.convergence import converge

pytestmark = pytest.mark.cluster

MORE_THAN_A_BLOCK = 66


async def test_node_that_runs_out_of_pod_ips_gets_another_pod_cidr(cluster: LocalCluster) -> None:
    pods = [cluster.pod("node1", "crowd", f"pod{number}", {"app": "one"}) for number in range(MORE_THAN_A_BLOCK)]
    assert len({pod.ipv4 for pod in pods}) == MORE_THAN_A_BLOCK
    assert len(cluster.agent_call("node1", "status", Empty(), AgentStatus).pod_cidrs) >= 2
    stranger = cluster.pod("node2", "crowd", "far", {"app": "two"})
    await converge(cluster)
    assert await reaches_icmp(pods[0], pods[-1].ipv4, seconds=2)
    assert await reaches_icmp(stranger, pods[-1].ipv4, seconds=2)


def test_a_restarted_agent_does_not_reuse_the_address_that_was_just_freed(cluster: LocalCluster) -> None:
    old = cluster.pod("node2", "rest", "old", {"app": "old"})
    cluster.agent_call("node2", "endpoint-delete", EndpointReference(namespace="rest", name="old"), Empty)
    cluster.kill("agent/node2")
    cluster.start("agent/node2")
    assert cluster.pod("node2", "rest", "new", {"app": "new"}).ipv4 != old.ipv4

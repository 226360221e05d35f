"""Tests assigning a mesh cluster ID to a running cluster, which moves pods to a new
identity range.
"""

import asyncio

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.agent import LocalEndpoints
from cilia.contracts.identities import Numbering
from cilia.contracts.messages import Empty
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.wait import wait_until
from tests.cluster.convergence import converge
from tests.cluster.test_faults import assert_nothing_lost, watched_traffic

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
ALTERS_CLUSTER = True
NEW = Numbering(1000, 10)
CLUSTER_CONFIG = Configuration(nodes=2)


async def has_only_new_identities(policies: Policies) -> bool:
    listed = await asyncio.to_thread(policies.cilia, "identity", "list", "-n", "shop", "-o", "name")
    return all(int(number) in NEW.numbers for number in listed.stdout.split())


async def test_pod_identities_move_to_new_cluster_id_range_under_traffic(
    cluster: LocalCluster, policies: Policies
) -> None:
    """Maps and the tunnel carry large cluster IDs intact, and no old identity remains in use."""
    settings = {"cluster-id": "1000", "cluster-id-bits": "10", "renumber-seconds": "0.5"}
    async with watched_traffic(cluster, policies) as watched:
        assert not await has_only_new_identities(policies)
        await asyncio.to_thread(cluster.restart, "service/identity-1", settings=settings)
        await wait_until(lambda: has_only_new_identities(policies))
        await converge(cluster)
    assert_nothing_lost(watched)
    for node in ("node1", "node2"):
        pods = cluster.agent_call(node, "endpoint-list", Empty(), LocalEndpoints).endpoints
        assert {pod.identity >> NEW.shift for pod in pods if pod.namespace == "shop"} == {NEW.cluster_id}

"""Tests that a second replica takes over when the first hangs, loses etcd or is killed."""

import asyncio

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.policies import POLICY_APPLY, ApplyPolicies
from cilia.runtime.errors import Refused, Unavailable
from laboratory.balancing.control import Services
from laboratory.partitions import partition
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import serve_tcp
from laboratory.wait import block_until, wait_until
from tests.cluster.convergence import converge

pytestmark = [pytest.mark.cluster, pytest.mark.chaos]

POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress: [{fromEndpoints: [{matchLabels: {app: %s}}]}]
"""


CLUSTER_CONFIG = Configuration(nodes=2, replicas=2, external_host=True)


async def test_pod_creation_succeeds_while_one_control_plane_replica_hangs(shared_cluster: LocalCluster) -> None:
    hanging = ("service/identity-1", "service/ipam-1")
    for name in hanging:
        shared_cluster.freeze(name)
    try:
        for number in range(12):  # while it is still asked, and once it is asked no more
            await asyncio.to_thread(shared_cluster.pod, "node1", "shop", f"p{number}", {"app": f"a{number % 3}"})
            await asyncio.sleep(0.3)
    finally:
        for name in hanging:
            shared_cluster.thaw(name)
    await wait_until(lambda: not any(shared_cluster.problems().values()))
    await converge(shared_cluster)


def test_replica_takes_no_requests_until_it_reaches_etcd_again(shared_cluster: LocalCluster) -> None:
    async def store_without_retries(session) -> bool:
        try:
            for number in range(20):  # NATS picks a member of the queue group at random each time
                await session.bus.call(POLICY_APPLY, ApplyPolicies(POLICY % f"a{number}", author=session.person))
        except (Refused, Unavailable):
            return False
        return True

    def is_every_request_served() -> bool:
        return Services(shared_cluster).run(store_without_retries)

    block_until(is_every_request_served)
    with partition(shared_cluster, "service/policy-2", "etcd"):
        block_until(is_every_request_served)
    shared_cluster.kill("service/policy-1")
    block_until(is_every_request_served)


async def test_second_control_plane_replica_takes_over_from_killed_replica(shared_cluster: LocalCluster) -> None:
    policies = Policies(shared_cluster)
    web = shared_cluster.pod("node1", "shop", "web", {"app": "web"})
    client = shared_cluster.pod("node2", "shop", "client", {"app": "client"})
    async with await serve_tcp(web, 80):
        policies.apply(POLICY % "client")
        assert await reaches_tcp(client, web.ipv4, 80)
        for service in ("ipam", "identity", "policy"):
            shared_cluster.kill(f"service/{service}-1")
        stranger = shared_cluster.pod("node2", "shop", "stranger", {"app": "stranger"})
        assert not await reaches_tcp(stranger, web.ipv4, 80)
        await asyncio.to_thread(policies.apply, POLICY % "stranger")
        assert await reaches_tcp(stranger, web.ipv4, 80)
        assert not await reaches_tcp(client, web.ipv4, 80)
        await converge(shared_cluster)

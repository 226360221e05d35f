"""Tests how the agent reacts when a pod's network namespace or veth disappears unannounced."""

import subprocess

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.namespaces import delete_namespace
from cilia.contracts.agent import LocalEndpoint, LocalEndpoints
from cilia.contracts.messages import Empty
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_until

pytestmark = pytest.mark.cluster

PORT = 80


def names(cluster: LocalCluster, node: str) -> set[str]:
    return {each.name for each in cluster.agent_call(node, "endpoint-list", Empty(), LocalEndpoints).endpoints}


async def test_endpoint_is_removed_when_pod_netns_disappears(cluster: LocalCluster) -> None:
    pod = cluster.pod("node1", "shop", "gone", {"app": "web"})
    assert "gone" in names(cluster, "node1")
    delete_namespace(pod.network)
    await wait_until(lambda: "gone" not in names(cluster, "node1"))
    cluster.pods.remove(pod)


async def test_vanished_pod_can_be_recreated_before_agent_notices(cluster: LocalCluster) -> None:
    former = cluster.pod("node1", "shop", "web", {"app": "web"})
    client = cluster.pod("node1", "shop", "client", {"app": "client"})
    delete_namespace(former.network)
    fresh = cluster.pod("node1", "shop", "web", {"app": "web"})
    cluster.pods.remove(former)
    assert fresh.endpoint.id != former.endpoint.id
    async with echoing([fresh], tcp=(PORT,)):
        assert await reaches_tcp(client, fresh.ipv4, PORT)


async def test_externally_deleted_veth_is_recreated(cluster: LocalCluster) -> None:
    pod = cluster.pod("node1", "shop", "web", {"app": "web"})
    client = cluster.pod("node1", "shop", "client", {"app": "client"})
    async with echoing([pod], tcp=(PORT,)):
        assert await reaches_tcp(client, pod.ipv4, PORT)
        host = cluster.host("node1").network
        subprocess.run(["ip", "-n", host, "link", "delete", pod.endpoint.host_interface], check=True)

        def is_back() -> bool:
            found = cluster.agent_call("node1", "endpoint-get", pod.reference, LocalEndpoint)
            return found.ifindex != pod.endpoint.ifindex

        await wait_until(is_back)
        assert await reaches_tcp(client, pod.ipv4, PORT)

"""Tests that a local cluster's external host reaches the nodes, but not the pods."""

import os
from collections.abc import Iterator

import pytest

from laboratory.cluster import LocalCluster
from laboratory.traffic.attempts import reaches_icmp
from tests.cluster.routing.peers import WAYS, answering, reached

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    cluster = LocalCluster.up(f"world-{os.getpid()}", nodes=1, external_host=True)
    try:
        yield cluster
    finally:
        cluster.down()


async def test_external_host_reaches_nodes_but_not_pods(cluster: LocalCluster) -> None:
    host, world = cluster.host("node1"), cluster.external_host()
    pod = cluster.pod("node1", "shop", "web", {"app": "web"})
    async with answering([host, world]):
        assert await reached(host, world) == set(WAYS)
        assert await reached(world, host) == set(WAYS)
    assert await reaches_icmp(host, pod.ipv4)
    assert not await reaches_icmp(world, pod.ipv4)

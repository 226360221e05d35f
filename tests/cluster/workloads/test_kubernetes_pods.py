"""Agents as nodes of Kubernetes: real calls of the plugin, real traffic, tables from the test."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace

from cilia.contracts.workloads import Workload
from laboratory.attempts import reaches_tcp
from laboratory.cluster import LocalCluster
from laboratory.echo_servers import echoing
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.wait import wait_until, wait_while
from tests.cluster.workloads.site import POD_CIDRS, Site, is_of

pytestmark = pytest.mark.cluster

ALTERS_CLUSTER = True
PORT = 7000
PATIENT = 10.0
WEB_FROM_CLIENTS = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress:
    - fromEndpoints:
        - matchLabels:
            app: client
            io.cilium.k8s.policy.serviceaccount: buyer
            io.cilium.k8s.namespace.labels.team: a
      toPorts: [{ports: [{port: http, protocol: TCP}]}]
"""
WEB = Workload("web", (("app", "web"),), named_ports=(("http", "TCP", PORT),))
CLIENT = Workload("client", (("app", "client"),), (("team", "a"),), "buyer")


@pytest.fixture(scope="module")
def configuration() -> Configuration:
    return Configuration(nodes=2, external_host=True)


@pytest.fixture(scope="module")
def kubernetes(shared_cluster: LocalCluster) -> Site:
    """Return the cluster with agents that have become Kubernetes', and have its podCIDRs."""
    site = Site(shared_cluster)

    async def join() -> None:
        async with site.publishing():
            for node in POD_CIDRS:
                await site.restart(node)

    asyncio.run(join())
    return site


@pytest.fixture
async def site(kubernetes: Site, cluster: LocalCluster) -> AsyncIterator[Site]:
    yield kubernetes
    await kubernetes.clear()


async def test_a_pod_waits_for_its_row_and_has_all_its_labels_with_its_first_packet(
    site: Site, policies: Policies
) -> None:
    policies.apply(WEB_FROM_CLIENTS)
    adding = asyncio.ensure_future(site.sandbox("node1", "client", "client"))
    async with site.publishing():
        site.tell_pod("node2", "web", WEB)
        web = await site.sandbox("node2", "web", "web")
        assert not adding.done()
        site.tell_pod("node1", "client", CLIENT)
        client = await adding
        async with echoing([web], tcp=[PORT, PORT + 1]):
            assert await reaches_tcp(client, web.ipv4, PORT, seconds=PATIENT)
            assert await reaches_tcp(client, web.ipv6, PORT, seconds=PATIENT)
            assert not await reaches_tcp(client, web.ipv4, PORT + 1)
    assert is_of(client, POD_CIDRS["node1"])
    assert {node: site.status(node).pod_cidrs for node in POD_CIDRS} == POD_CIDRS


async def test_labels_follow_their_row_live_and_after_a_restart_that_needs_no_publisher(
    site: Site, policies: Policies
) -> None:
    policies.apply(WEB_FROM_CLIENTS)
    row = replace(CLIENT, uid="another")
    async with site.publishing():
        site.tell_pod("node2", "web", WEB)
        site.tell_pod("node1", "client", replace(row, namespace_labels=(("team", "b"),)))
        web, client = await site.sandbox("node2", "web", "web"), await site.sandbox("node1", "client", row.uid)
    async with echoing([web], tcp=[PORT]):
        async with site.publishing():
            assert not await reaches_tcp(client, web.ipv4, PORT)
            site.tell_pod("node1", "client", row)
            await wait_until(lambda: reaches_tcp(client, web.ipv4, PORT))
        site.tell_pod("node1", "client", replace(row, labels=(("app", "other"),)))
        await site.restart("node1")
        await wait_until(lambda: site.status("node1").state == "ready")
        assert await reaches_tcp(client, web.ipv4, PORT, seconds=PATIENT)
        async with site.publishing():
            await wait_until(lambda: "k8s:app=other" in site.endpoint(client).labels)
            await wait_while(lambda: reaches_tcp(client, web.ipv4, PORT))

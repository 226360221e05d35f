"""Tests that a policy revision takes effect atomically for both ends of a flow."""

import asyncio

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.traffic import steady_udp
from laboratory.policies import Policies
from laboratory.traffic.attempts import reaches_udp
from laboratory.traffic.echo_servers import serve_udp
from tests.cluster.convergence import converge
from tests.cluster.prometheus import scrape

pytestmark = pytest.mark.cluster

SWAPS = 20
BOTH = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: client, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: client}}
  egress: [{toEndpoints: [{matchLabels: {app: web}}], toPorts: [{ports: [{port: "%(port)d"}]}]}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress: [{fromEndpoints: [{matchLabels: {app: client}}], toPorts: [{ports: [{port: "%(port)d"}]}]}]
"""
OPEN, CLOSED = 81, 90
"""In both sets below: allowed by both ends; denied by one of them, in the other set by the other.
"""
NARROW_CLIENT = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: client, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: client}}, egress: [{toPorts: [{ports: [{port: "81"}]}]}]}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: web}}, ingress: [{fromEndpoints: [{}]}]}
"""
NARROW_WEB = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: client, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: client}}, egress: [{toEndpoints: [{}]}]}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: web}}, ingress: [{toPorts: [{ports: [{port: "81"}]}]}]}
"""


def count(cluster: LocalCluster, name: str) -> int:
    samples = scrape(cluster, "agent")[f"cilia_{name}_total"].samples
    return int(next(each.value for each in samples if each.labels in ({}, {"table": "resolved"})))


async def test_client_and_server_policies_on_one_node_update_in_one_batch(
    cluster: LocalCluster, policies: Policies
) -> None:
    cluster.pod("node1", "shop", "client", {"app": "client"})
    cluster.pod("node1", "shop", "web", {"app": "web"})
    policies.apply(BOTH % {"port": 79})
    await converge(cluster)
    names = ("policy_reconciler_hand_overs", "policy_reconciler_identities", "table_assembly_timeouts")
    hand_overs, subjects, ungathered = (count(cluster, name) for name in names)
    for number in range(SWAPS):
        policies.apply(BOTH % {"port": 80 + number % 2})
    assert count(cluster, "policy_reconciler_identities") - subjects == 2 * SWAPS
    assert count(cluster, "policy_reconciler_hand_overs") - hand_overs == SWAPS
    assert count(cluster, "table_assembly_timeouts") == ungathered


@pytest.mark.parametrize("node", ["node1", "node2"])
async def test_replacing_multiple_policies_is_atomic_for_live_flows(
    cluster: LocalCluster, policies: Policies, node: str
) -> None:
    client = cluster.pod("node1", "shop", "client", {"app": "client"})
    web = cluster.pod(node, "shop", "web", {"app": "web"})
    policies.apply(NARROW_WEB)
    await converge(cluster)
    servers = [await serve_udp(web, port) for port in (OPEN, CLOSED)]
    async with (
        steady_udp(client, web.ipv4, OPEN) as allowed,
        steady_udp(client, web.ipv4, CLOSED) as denied,
    ):
        for number in range(SWAPS):
            await denied.wait_for_more(100)
            text = (NARROW_CLIENT, NARROW_WEB)[number % 2]
            applied = await asyncio.to_thread(policies.cilia, "policy", "apply", "-f", "-", text=text)
            assert applied.returncode == 0, applied.stderr
    for server in servers:
        server.close()
    assert allowed.lost == 0, allowed
    assert denied.received == 0, denied
    assert denied.sent >= 100 * SWAPS


@pytest.mark.parametrize(
    ("silent", "old", "new"),
    [("node2", NARROW_CLIENT, NARROW_WEB), ("node1", NARROW_WEB, NARROW_CLIENT)],
    ids=["server", "client"],
)
async def test_denial_moves_to_a_frozen_node_only_after_it_thaws(
    cluster: LocalCluster, policies: Policies, silent: str, old: str, new: str
) -> None:
    client = cluster.pod("node1", "shop", "client", {"app": "client"})
    web = cluster.pod("node2", "shop", "web", {"app": "web"})
    bystander = cluster.pod("node3", "shop", "bystander", {"app": "bystander"})
    policies.apply(old)
    await converge(cluster)
    servers = [await serve_udp(pod, port) for pod in (web, bystander) for port in (OPEN, CLOSED)]
    async with steady_udp(client, web.ipv4, OPEN) as allowed, steady_udp(client, web.ipv4, CLOSED) as denied:
        cluster.freeze(f"agent/{silent}")
        try:
            run = await asyncio.to_thread(
                policies.cilia, "policy", "apply", "-f", "-", "--wait", "--timeout=2", text=new
            )
            assert (run.returncode, silent in run.stderr) == (3, True), run.stderr
            if silent == "node2":
                assert await reaches_udp(client, bystander.ipv4, CLOSED), "the client's new permission"
                await asyncio.to_thread(cluster.restart, "agent/node1")
            await denied.wait_for_more(100)
        finally:
            cluster.thaw(f"agent/{silent}")
        assert (await asyncio.to_thread(policies.cilia, "policy", "wait", "--timeout=30")).returncode == 0
        await converge(cluster)
    for server in servers:
        server.close()
    assert (allowed.lost, denied.received) == (0, 0), (allowed, denied)

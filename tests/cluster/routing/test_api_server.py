"""The entity kube-apiserver, and CIDR rules that match nodes, on real traffic."""

import asyncio
import json

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.traffic import steady_udp
from laboratory.policies import Policies
from laboratory.wait import wait_until
from tests.cluster.routing.peers import ALL, NONE, PORT, Peers, answering, reached, reached_by

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
ALTERS_CLUSTER = True

CILIUM = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: %s, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: client}}, %s}
"""
IP_BLOCK = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: block, namespace: shop}
spec:
  podSelector: {matchLabels: {app: client}}
  egress: [{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [%s/32]}}]}]
"""
ENTITY = CILIUM % ("entity", "egress: [{toEntities: [kube-apiserver]}], ingress: [{}]")
DENIAL = """egress: [{toEntities: [all]}], egressDeny: [{toEntities: [kube-apiserver]}],
  ingressDeny: [{fromEntities: [kube-apiserver]}]"""
IPV4 = frozenset(way for way in ALL if way.endswith("4"))


def is_explained_as_allowed(policies: Policies, address: str) -> bool:
    shown = policies.cilia("policy", "explain", "shop/client", address, f"{PORT}/TCP", "-o", "json")
    return bool(json.loads(shown.stdout)["allowed"])


async def move_server(cluster: LocalCluster, peers: Peers, place: str) -> None:
    """Configure the API server's addresses, and wait until the client reaches only them."""
    others = peers.others()
    settings = {
        "kube-apiserver-addresses": ",".join(others[place].addresses),
        "kube-apiserver-linger-seconds": "0.1",
        "policy-cidr-match-mode": "nodes",
    }
    for name in [each for each in cluster.state.processes if each.startswith("service/identity")]:
        cluster.restart(name, settings=settings)

    async def is_only_peer() -> bool:
        return await reached_by(peers.client, others) == dict.fromkeys(others, NONE) | {place: ALL}

    await wait_until(is_only_peer)


async def test_ip_block_and_hostname_label_policy_rules_match_nodes(peers: Peers, policies: Policies) -> None:
    nodes = {"own": peers.host, "other": peers.remote_host}
    async with answering([*nodes.values(), peers.client]):
        for name, excepted in nodes.items():
            policies.apply(IP_BLOCK % excepted.ipv4)
            assert await reached_by(peers.client, nodes) == dict.fromkeys(nodes, IPV4) | {name: NONE}
        assert [is_explained_as_allowed(policies, each.ipv4) for each in nodes.values()] == [True, False]
        assert await reached(peers.host, peers.client) == ALL
        policies.apply(CILIUM % ("name", "egress: [{toNodes: [{matchLabels: {kubernetes.io/hostname: node2}}]}]"))
        assert await reached(peers.client, peers.remote_host) == ALL


async def test_kube_apiserver_entity_matches_wherever_api_server_runs_and_after_restarts(
    shared: LocalCluster, peers: Peers, policies: Policies
) -> None:
    assert "matches no address" in policies.cilia("policy", "apply", "-f", "-", "--wait", text=ENTITY).stderr
    async with answering([*peers.others().values(), peers.client]):
        for place in ("world", "remote host", "host"):
            server = peers.others()[place]
            await move_server(shared, peers, place)
            assert is_explained_as_allowed(policies, server.ipv4)
            assert (
                server.ipv4
                in policies.cilia("observe", "--last", "100", "--identity", "kube-apiserver", "-o", "json").stdout
            )
            async with steady_udp(peers.client, server.ipv4, PORT, per_second=100) as tally:
                cidr = CILIUM % ("cidr", f"egress: [{{toCIDR: [{server.ipv4}/32]}}]")
                await asyncio.to_thread(policies.apply, cidr)
                await asyncio.to_thread(shared.restart, "agent/node1")
                await asyncio.to_thread(policies.delete, "shop/entity")
                await asyncio.to_thread(policies.apply, ENTITY)
                await asyncio.to_thread(policies.delete, "shop/cidr")
                await tally.wait_for_more(20)
            assert tally.lost == 0, place
        assert await reached(peers.host, peers.client) == ALL
        await wait_until(lambda: "reserved:kube-apiserver" in policies.cilia("flows", "-o", "json").stdout)
        policies.apply(CILIUM % ("entity", DENIAL))
        assert await reached_by(peers.client, peers.others()) == dict.fromkeys(peers.others(), ALL) | {"host": NONE}
        assert await reached(peers.host, peers.client) == NONE

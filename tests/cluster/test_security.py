"""Tests that a cluster with mutual TLS has sufficient permissions and rotates credentials under
traffic.
"""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.request import urlopen

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.processes import AGENT_METRICS_PORT
from cilia.cli.localcluster.state import load_state
from cilia.cli.localcluster.traffic import PacketCounts, steady_udp
from cilia.runtime.net.tls import CERTIFICATE
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.traffic.echo_servers import serve_tcp, serve_udp
from laboratory.traffic.streams import steady_connections
from tests.cluster.convergence import converge

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
ALTERS_CLUSTER = True

PORT = 80
WHOSE = ("observer.eve", "agent.node2", "policy")
"""Principals whose certificates are stolen."""
WEB = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress:
  - fromEndpoints: [{matchLabels: {app: client}}]
    toPorts: [{ports: [{port: "80"}, {port: "%d"}]}]
"""
CLUSTER_CONFIG = Configuration(nodes=2, secure=True)


def violations(cluster: LocalCluster) -> list[str]:
    """Return what nats-server has refused."""
    return [line for line in cluster.layout.log("nats").read_text().splitlines() if "Violation" in line]


@asynccontextmanager
async def traffic(cluster: LocalCluster, policies: Policies) -> AsyncIterator[list[PacketCounts]]:
    """Have a flow and new connections between nodes for the block."""
    web = cluster.pod("node1", "shop", "web", {"app": "web"})
    client = cluster.pod("node2", "shop", "client", {"app": "client"})
    policies.apply(WEB % 1000)
    udp = await serve_udp(web, PORT)
    try:
        async with (
            await serve_tcp(web, PORT),
            steady_udp(client, web.ipv4, PORT) as packets,
            steady_connections(client, web.ipv4, PORT) as connections,
        ):
            yield [packets, connections]
    finally:
        udp.close()


async def test_mutual_tls_cluster_runs_without_permission_violations(cluster: LocalCluster, policies: Policies) -> None:
    async with traffic(cluster, policies) as tallies:
        commands = (
            "status",
            "node list",
            "endpoint list",
            "identity list",
            "map list --node node1",
            "policy history",
            "policy explain --from shop/client --to shop/web --port 80",
            "flows",
        )
        for command in commands:
            run = await asyncio.to_thread(policies.cilia, *command.split())
            assert run.returncode == 0, f"{command}: {run.stderr}"
        for name in ("agent/node1", "service/policy-1", "service/identity-1", "service/ipam-1"):
            await asyncio.to_thread(cluster.restart, name)
        await asyncio.to_thread(policies.apply, WEB % 1001)
        await converge(cluster)
    assert [tally.lost for tally in tallies] == [0, 0]
    history = policies.cilia("policy", "history", "-o", "json").stdout
    assert f'"author": "{os.path.basename(cluster.state.credentials).partition(".")[2]}"' in history
    assert violations(cluster) == []


def pki(cluster: LocalCluster, policies: Policies, *words: str) -> None:
    """Run ``cilia pki``, which may restart etcd."""
    run = policies.cilia("pki", *words)
    assert (run.returncode, "nats-server" in run.stderr) == (0, False), run.stderr
    cluster.state = load_state(cluster.state.name)


async def test_certificates_and_ca_rotate_without_packet_loss(cluster: LocalCluster, policies: Policies) -> None:
    def reconnect() -> None:
        for server in ("etcd", "nats"):
            cluster.restart(server)

    steps = ((), ("--authority", "prepare"), ("--authority", "switch"), ("--authority", "retire"))
    async with traffic(cluster, policies) as tallies:
        for number, step in enumerate(steps):
            await asyncio.to_thread(pki, cluster, policies, "rotate", *step)
            await asyncio.to_thread(pki, cluster, policies, "status")
            await asyncio.to_thread(policies.apply, WEB % (2000 + number))
            if not step:
                await asyncio.to_thread(reconnect)  # each handshake is made anew
                await asyncio.to_thread(policies.apply, WEB % 3000)
        await converge(cluster)
    assert [tally.lost for tally in tallies] == [0, 0]
    assert violations(cluster) == []


def disconnects(cluster: LocalCluster, node: str) -> str:
    """Return how often an agent has lost the bus, as its metrics have it."""
    address = next(each.ipv4 for each in cluster.state.nodes if each.name == node)
    with cluster.entered(), urlopen(f"http://{address}:{AGENT_METRICS_PORT}/metrics", timeout=30) as answer:
        lines: list[str] = answer.read().decode().splitlines()
    return next(line for line in lines if line.startswith("cilia_bus_disconnects_total"))


async def test_stolen_certificate_is_revoked_without_disruption(
    cluster: LocalCluster, policies: Policies, tmp_path: Path
) -> None:
    def try_as(stolen: Path) -> str:
        """Return why whoever has a pair is not let in."""
        where = ("--cluster", cluster.layout.name, "--nats", cluster.layout.nats, "--tls", str(stolen))
        command = ("nsenter", f"--net={netns_path(cluster.layout.hub)}", sys.executable, "-m", "cilia.cli.commands.cli")
        tried = subprocess.run((*command, *where, "node", "list"), capture_output=True, text=True, check=False)
        return tried.stderr if tried.returncode else ""

    nodes = ("node1", "node2")
    async with traffic(cluster, policies) as tallies:
        await asyncio.to_thread(pki, cluster, policies, "issue", "observer.eve")
        stolen = [shutil.copytree(cluster.layout.credentials / name, tmp_path / name) for name in WHOSE]
        assert not await asyncio.to_thread(try_as, stolen[0])
        before = [disconnects(cluster, node) for node in nodes]
        await asyncio.to_thread(pki, cluster, policies, "revoke", *WHOSE)
        assert not (cluster.layout.credentials / "agent.node2" / CERTIFICATE).exists()
        await asyncio.to_thread(pki, cluster, policies, "issue", "observer.eve", "agent.node2")
        for each in stolen:
            assert "Authorization Violation" in await asyncio.to_thread(try_as, each)
        assert not await asyncio.to_thread(try_as, cluster.layout.credentials / "observer.eve")
        await asyncio.to_thread(policies.apply, WEB % 4000)  # in force at node 2, too
        await converge(cluster)
        lost = [disconnects(cluster, node) != count for node, count in zip(nodes, before, strict=True)]
        assert lost == [False, True]
    assert [tally.lost for tally in tallies] == [0, 0]

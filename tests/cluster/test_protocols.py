"""Tests policy verdicts and explanations for protocols other than TCP and UDP, between nodes."""

import asyncio
import json
import socket
import struct
from contextlib import closing
from itertools import product

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.protocols import IpProtocol
from laboratory.policies import Policies
from laboratory.pool import Configuration

pytestmark = pytest.mark.cluster

SCTP_PORT = 3868
SILENT_SECONDS = 0.3
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: server, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: server}}
  ingress:
  - fromEndpoints: [{matchLabels: {app: client}}]
    toPorts: [{ports: [{port: "3868", protocol: SCTP}, {port: "0", protocol: GRE}]}]
  - fromEndpoints: [{matchLabels: {app: client}}]
    icmps: [{fields: [{type: Timestamp}]}]
"""
MESSAGES = {
    "3868/SCTP": (IpProtocol.SCTP, struct.pack(">HHII", 40000, SCTP_PORT, 0, 0)),
    "3869/SCTP": (IpProtocol.SCTP, struct.pack(">HHII", 40000, SCTP_PORT + 1, 0, 0)),
    "GRE": (IpProtocol.GRE, bytes(24)),
    "ESP": (IpProtocol.ESP, bytes(24)),
    "0/253": (253, b"experiment"),
    "13/ICMP": (IpProtocol.ICMP, struct.pack(">BBHHH12x", 13, 0, 0xFFFF - 0x0D00 - 7, 7, 0)),
}
"""Ports as explanations name them -> protocol and payload of a packet that begins such a flow."""
ALLOWED = {"3868/SCTP", "GRE", "13/ICMP"}
CLUSTER_CONFIG = Configuration(nodes=2)


@pytest.fixture
def ends(cluster: LocalCluster) -> list[tuple[Pod, Pod]]:
    """Give a client, and a server beside it and on another node."""
    client = cluster.pod("node1", "shop", "client", {"app": "client"})
    return [(client, cluster.pod(node, "shop", f"server-{node}", {"app": "server"})) for node in ("node1", "node2")]


async def arrives(client: Pod, server: Pod, protocol: int, payload: bytes) -> bool:
    """Send a packet; tell whether it comes."""
    loop = asyncio.get_running_loop()
    with (
        closing(server.open_socket(socket.SOCK_RAW, protocol)) as there,
        closing(client.open_socket(socket.SOCK_RAW, protocol)) as here,
    ):
        for _ in range(3):  # the first may come before the neighbour's address is known
            here.sendto(payload, (server.ipv4, 0))
            try:
                async with asyncio.timeout(SILENT_SECONDS):
                    while not (await loop.sock_recv(there, 2000)).endswith(payload):
                        pass
            except TimeoutError:
                continue
            return True
    return False


async def test_verdict_and_explanation_match_policy_for_every_protocol(
    ends: list[tuple[Pod, Pod]], policies: Policies
) -> None:
    for (client, server), (protocol, payload) in product(ends, MESSAGES.values()):
        assert await arrives(client, server, protocol, payload), "nothing isolates them"
    await asyncio.to_thread(policies.apply, POLICY)
    for (client, server), port in product(ends, MESSAGES):
        asked = ("--from", client.name, "--to", server.name, "--port", port, "-o", "json")
        run = await asyncio.to_thread(policies.cilia, "policy", "explain", *asked)
        assert run.returncode == 0, run.stderr
        came = await arrives(client, server, *MESSAGES[port])
        assert (came, json.loads(run.stdout)["allowed"]) == (port in ALLOWED, port in ALLOWED), port

"""Pods, policies and services of a cluster that is upgraded, and UDP traffic between them.

Denied datagrams are counted where they would arrive, so a leak in one direction is noticed too.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.traffic import steady_udp
from laboratory.balancing.control import text_of
from laboratory.balancing.manifests import NAMESPACE, PORT, TARGET_PORT, address_pool, service
from laboratory.traffic.echo_servers import serve_udp
from tests.cluster.test_faults import Watched, count_drops
from tests.cluster.upgrade.lossless import NODE_PORT, new_flows

CLUSTER_IP: Final = "10.96.0.80"
EXTERNAL_NETWORK: Final = "198.51.100.0/24"
CLOSED_PORT: Final = 9090
DENIED_PAUSE_SECONDS: Final = 0.02
PODS: Final = {
    "web": ("node1", "web"),
    "near": ("node1", "client"),
    "far": ("node2", "client"),
    "near-stranger": ("node1", "stranger"),
    "far-stranger": ("node2", "stranger"),
}
"""Name -> node and the label ``app``."""
POLICIES: Final = f"""
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: web, namespace: {NAMESPACE}}}
spec:
  endpointSelector: {{matchLabels: {{app: web}}}}
  ingress:
  - fromEndpoints: [{{matchLabels: {{app: client}}}}]
  - fromEntities: [host, remote-node, world]
    toPorts: [{{ports: [{{port: "{TARGET_PORT}"}}]}}]
  ingressDeny:
  - fromEndpoints: [{{matchLabels: {{app: client}}}}]
    toPorts: [{{ports: [{{port: "{CLOSED_PORT}"}}]}}]
  egress: [{{}}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: client, namespace: {NAMESPACE}}}
spec:
  podSelector: {{matchLabels: {{app: client}}}}
  policyTypes: [Ingress, Egress]
  egress:
  - to: [{{podSelector: {{matchLabels: {{app: web}}}}}}]
  - to: [{{ipBlock: {{cidr: "{EXTERNAL_NETWORK}"}}}}]
    ports: [{{protocol: UDP, port: {TARGET_PORT}}}]
"""
"""A reply passes only as part of a known flow."""
SERVICES: Final = text_of(
    address_pool(),
    service(
        ports=[{"protocol": "UDP", "port": PORT, "targetPort": TARGET_PORT, "nodePort": NODE_PORT}],
        ipFamilyPolicy=None,
        clusterIP=CLUSTER_IP,
    ),
)

Machines = Mapping[str, Machine]


def create_machines(cluster: LocalCluster) -> Machines:
    """Create the pods; return them, the nodes and the external host by name."""
    pods = {name: cluster.pod(node, NAMESPACE, name, {"app": app}) for name, (node, app) in PODS.items()}
    hosts = {node.name: cluster.host(node.name) for node in cluster.state.nodes}
    return {**pods, **hosts, "world": cluster.external_host()}


def allowed_paths(machines: Machines) -> Iterator[tuple[str, str, int]]:
    """Yield clients, and the addresses and ports that they may reach."""
    web = machines["web"]
    for client in ("near", "far"):
        yield from ((client, address, TARGET_PORT) for address in web.addresses)
    yield from ((node, web.ipv4, TARGET_PORT) for node in ("node1", "node2"))
    yield "far", machines["world"].ipv4, TARGET_PORT
    yield "far", CLUSTER_IP, PORT
    yield "world", machines["node2"].ipv4, NODE_PORT


def denied_paths(machines: Machines) -> Iterator[tuple[str, str]]:
    """Yield clients and the addresses whose CLOSED_PORT they may not reach."""
    for client in ("near", "far", "near-stranger", "far-stranger"):
        yield from ((client, address) for address in machines["web"].addresses)
    yield "far", machines["world"].ipv4
    yield "web", machines["far"].ipv4


@asynccontextmanager
async def run_traffic(
    cluster: LocalCluster,
    machines: Machines,
    allowed: Iterable[tuple[str, str, int]],
    denied: Iterable[tuple[str, str]],
) -> AsyncIterator[Watched]:
    """Send on every allowed path and every denied path for the block."""
    watched = Watched(cluster, count_drops(cluster), {})
    async with AsyncExitStack() as stack:
        for name in machines.keys() & {"web", "world"}:
            stack.callback((await serve_udp(machines[name], TARGET_PORT)).close)
        for client, address, port in allowed:
            established = steady_udp(machines[client], address, port, per_second=50)
            watched.allowed[f"{client} to {address}, established"] = await stack.enter_async_context(established)
            fresh = new_flows(machines[client], address, port, delay_seconds=0.05)
            watched.allowed[f"{client} to {address}, new"] = await stack.enter_async_context(fresh)
        sender = asyncio.create_task(_send_denied(watched, machines, list(denied)))
        try:
            yield watched
        finally:
            sender.cancel()
            with suppress(asyncio.CancelledError):
                await sender


async def _send_denied(watched: Watched, machines: Machines, paths: list[tuple[str, str]]) -> None:
    async with AsyncExitStack() as stack:

        def open_socket(machine: Machine, address: str) -> socket.socket:
            return stack.enter_context(closing(machine.open_socket(socket.SOCK_DGRAM, to=address)))

        owners = {address: machine for machine in machines.values() for address in machine.addresses}
        receivers = {address: open_socket(owners[address], address) for address in {address for _, address in paths}}
        for address, receiver in receivers.items():
            receiver.bind((address, CLOSED_PORT))
        senders = [(open_socket(machines[client], address), address) for client, address in paths]
        while True:
            for sender, address in senders:
                sender.sendto(b"denied", (address, CLOSED_PORT))
            watched.denied += len(senders)
            await asyncio.sleep(DENIED_PAUSE_SECONDS)
            for receiver in receivers.values():
                with suppress(BlockingIOError):
                    while receiver.recv(64):
                        watched.leaked += 1

"""An upgrade of the agents from a release, and a rollback, lose no packet at all.

The traffic is UDP, so no retransmission hides a loss. On every path there is one established flow,
and there are always new flows that wait for their reply while the programs are replaced.
"""

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from itertools import product
from pathlib import Path

from cilia.abi.enums import NextHopKind
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.traffic import PacketCounts, steady_udp
from cilia.kernel.datapath.map_info import open_map_info
from cilia.kernel.datapath.table import Table
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import NAMESPACE, PORT, TARGET_PORT, service
from laboratory.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.programs.former_tree import ROOT
from laboratory.traffic.echo_servers import serve_udp
from laboratory.wait import wait_until
from services.agent.core.conntrack.quota import FAMILIES
from tests.cluster.test_faults import Watched, count_drops

NODE_PORT, HOST_PORT = 30080, 9090
REPLY_SECONDS = 5
POLICY = f"""
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: one-way, namespace: {NAMESPACE}}}
specs:
- endpointSelector: {{matchLabels: {{app: web}}}}
  ingress: [{{fromEntities: [all]}}]
  egress: [{{}}]
- endpointSelector: {{matchLabels: {{app: client}}}}
  ingress: [{{}}]
"""
"""A reply passes only as part of a known flow."""


@asynccontextmanager
async def new_flows(
    client: Machine, address: str, port: int, *, delay_seconds: float = 0.005
) -> AsyncIterator[PacketCounts]:
    """Send one datagram from each new socket, and wait for its echo, for the block."""
    loop, tally, stop = asyncio.get_running_loop(), PacketCounts(), asyncio.Event()

    async def exchange() -> None:
        while not stop.is_set():
            with closing(client.open_socket(socket.SOCK_DGRAM, to=address)) as opened:
                opened.connect((address, port))
                tally.sent += 1
                try:
                    await loop.sock_sendall(opened, b"ping")
                    await asyncio.wait_for(loop.sock_recv(opened, 64), REPLY_SECONDS)
                except OSError:
                    continue
                tally.received += 1
            await asyncio.sleep(delay_seconds)

    task = asyncio.create_task(exchange())
    try:
        yield tally
    finally:
        stop.set()
        await task


async def run_lossless(former: Path) -> list[str]:
    """Upgrade and roll back the agents of a cluster of its own; return what went wrong."""
    cluster = LocalCluster.up(f"lossless-{os.getpid()}", nodes=2, external_host=True)
    try:
        await run_agents_of(cluster, former)
        watched, problems = Watched(cluster, {}, {}), []
        async with AsyncExitStack() as stack:
            for name, (client, address, port) in (await _paths(cluster, stack)).items():
                established = steady_udp(client, address, port, per_second=100)
                watched.allowed[f"{name}, established"] = await stack.enter_async_context(established)
                watched.allowed[f"{name}, new"] = await stack.enter_async_context(new_flows(client, address, port))
            watched.drops_before, tables = count_drops(cluster), _table_ids(cluster)
            for tree in (ROOT, former, ROOT):
                await _more_traffic(watched)
                await run_agents_of(cluster, tree)
            await _more_traffic(watched)
            if _table_ids(cluster) != tables:
                problems.append("a conntrack table was rebuilt")
            if not _kinds(cluster) >= {NextHopKind.ROUTE, NextHopKind.POD, NextHopKind.TUNNEL}:
                problems.append(f"the flows have only the next hops {_kinds(cluster)}")
        print(f"lossless: {sum(tally.sent for tally in watched.allowed.values())} exchanges", flush=True)
        return problems + watched.losses()
    finally:
        cluster.down()


async def _paths(cluster: LocalCluster, stack: AsyncExitStack) -> dict[str, tuple[Machine, str, int]]:
    """Create the pods and the service; return each path's client, address and port."""
    web, world = cluster.pod("node1", NAMESPACE, "web", {"app": "web"}), cluster.external_host()
    near, far = (cluster.pod(node, NAMESPACE, f"client-{node}", {"app": "client"}) for node in ("node1", "node2"))
    node1, node2 = cluster.host("node1"), cluster.host("node2")
    for server in (web, world, node1):
        stack.callback((await serve_udp(server, TARGET_PORT)).close)
    ports = [{"protocol": "UDP", "port": PORT, "targetPort": TARGET_PORT, "nodePort": NODE_PORT, "hostPort": HOST_PORT}]
    manifest = service(type="NodePort", ports=ports, ipFamilyPolicy=None, clusterIP="10.96.0.80")
    await asyncio.to_thread(Services(cluster).apply, manifest)
    await asyncio.to_thread(Policies(cluster).apply, POLICY)
    return {
        "same node": (near, web.ipv4, TARGET_PORT),
        "other node, IPv6": (far, web.ipv6, TARGET_PORT),
        "ClusterIP": (far, "10.96.0.80", PORT),
        "masqueraded": (far, world.ipv4, TARGET_PORT),
        "NodePort": (world, node1.ipv4, NODE_PORT),
        "relayed NodePort": (world, node2.ipv4, NODE_PORT),
        "pod to another node": (far, node1.ipv4, TARGET_PORT),
        "node to remote pod": (node2, web.ipv4, TARGET_PORT),
        "pod to host port": (far, node1.ipv4, HOST_PORT),
        "node to host port": (node2, node1.ipv4, HOST_PORT),
    }


async def _more_traffic(watched: Watched) -> None:
    enough = {name: tally.sent + 50 for name, tally in watched.allowed.items()}
    await wait_until(
        lambda: all(tally.lost > 5 or tally.sent > enough[name] for name, tally in watched.allowed.items())
    )


async def run_agents_of(cluster: LocalCluster, tree: Path) -> None:
    for node in cluster.state.nodes:
        await asyncio.to_thread(cluster.kill, f"agent/{node.name}")
        await asyncio.to_thread(cluster.start, f"agent/{node.name}", prefix=("env", f"PYTHONPATH={tree}"))


def _table_ids(cluster: LocalCluster) -> list[int]:
    pairs = product(cluster.state.nodes, FAMILIES)
    return [open_map_info(cluster.layout.pins / node.name / layout.name).id for node, layout in pairs]


def _kinds(cluster: LocalCluster) -> set[int]:
    with Table.open_pinned(cluster.layout.pins / "node1", FAMILIES[0]) as table:
        return {side.kind for _, entry in table.items() for side in entry.side} - {NextHopKind.UNKNOWN}

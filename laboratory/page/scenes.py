"""Creates sample pods, policies and steady traffic, so that the web page has flows to show."""

import asyncio
import itertools
import os
import socket
import threading
from collections.abc import Container, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from tempfile import TemporaryDirectory
from typing import Final

from cilia.cli.localcluster.demo.shop import HTTP, PODS, REQUESTS
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.names import workload_name
from cilia.runtime.files.resources import EXAMPLES
from laboratory.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.traffic.echo_servers import echoing

Request = tuple[Pod, Pod]

TEAMS: Final = ("portal", "orders", "search", "accounts", "payments", "shipping", "ranking", "media", "mail", "audit")
PARTS: Final = (
    *("api", "auth", "query", "worker", "session", "tokens", "limits", "index", "cache", "reader"),
    *("queue", "export", "writer", "store", "replica", "backup", "vault", "keys", "signer", "quota"),
)
KINDS: Final = {"db": "StatefulSet", "batch": "CronJob", "monitoring": "DaemonSet"}
"""Workloads of the shop that are not Deployments."""
CLUSTER_IPS: Final = {"shop/catalog": "10.96.0.20", "shop/db": "10.96.0.30"}
"""Workloads of the shop that clients call through a Service of the same name."""
SERVICE: Final = """\
apiVersion: v1
kind: Service
metadata: {{name: {name}, namespace: shop}}
spec: {{clusterIP: {address}, selector: {{app: {name}}}, ports: [{{port: 80}}]}}
"""
CLOSED: Final = """\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: vault, namespace: payments}
spec: {podSelector: {matchLabels: {app: vault}}, policyTypes: [Ingress]}
"""


@contextmanager
def observed_cluster(agent_settings: Mapping[str, str] | None = None) -> Iterator[LocalCluster]:
    """Run three nodes and a hubble with history for the block."""
    with TemporaryDirectory() as history:
        cluster = LocalCluster.up(
            f"web-{os.getpid()}",
            secure=True,
            hubble={"history-directory": history},
            agent_settings=agent_settings or {},
            forks=True,
        )
        try:
            yield cluster
        finally:
            cluster.down()


def build_shop(cluster: LocalCluster) -> list[Request]:
    """Make the demo's shop; return its requests, of which policy denies four."""
    pods = {}
    for node, namespace, name, labels in PODS:
        owner = f"{KINDS.get(labels['app'], 'Deployment')}/{labels['app']}"
        pods[f"{namespace}/{name}"] = cluster.pod(node, namespace, name, labels, owner=owner)
    services = (SERVICE.format(name=name.removeprefix("shop/"), address=ip) for name, ip in CLUSTER_IPS.items())
    applied = Policies(cluster).cilia("service", "apply", "-f", "-", "--wait", text="---\n".join(services))
    assert applied.returncode == 0, applied.stderr
    Policies(cluster).apply("---\n".join(file.read_text() for file in sorted((EXAMPLES / "shop").iterdir())))
    return [(pods[client], pods[server]) for client, server in REQUESTS]


def build_company(cluster: LocalCluster) -> list[Request]:
    """Make 200 workloads in ten namespaces; return their requests, some 300."""
    nodes = itertools.cycle(node.name for node in cluster.state.nodes)
    teams = [[cluster.pod(next(nodes), team, part, {"app": part}) for part in PARTS] for team in TEAMS]
    Policies(cluster).apply(CLOSED)
    requests = [(teams[1][3], teams[4][PARTS.index("vault")])]
    for number, pods in enumerate(teams):
        requests += [(pods[(at - 1) // 3], pods[at]) for at in range(1, len(pods))]
        requests += [(pods[(at - 1) // 3 + 1], pods[at]) for at in range(5, len(pods), 2)]
        requests += [(pods[3], other[0]) for other in teams[2 * number + 1 : 2 * number + 4]]
    return requests


@contextmanager
def traffic(requests: Sequence[Request], per_second: float, paused: Container[str] = ()) -> Iterator[None]:
    """Make the requests in turns for the block, each on a new connection.

    Args:
        paused: Names of clients that send nothing. The caller may change it during the block.
    """
    stop = threading.Event()

    async def run() -> None:
        servers = {server.name: server for _, server in requests}
        async with echoing(servers.values(), tcp=[HTTP]), asyncio.TaskGroup() as group:
            turns = itertools.cycle(enumerate(requests))
            while not stop.is_set():
                number, (client, server) = next(turns)
                if client.name not in paused:
                    group.create_task(_request(client, server, 50_000 // (1 + number % 6) ** 2))
                await asyncio.sleep(1 / per_second)

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(asyncio.run, run())
        try:
            yield
        finally:
            stop.set()
            running.result()


async def _request(client: Pod, server: Pod, size_bytes: int) -> None:
    loop = asyncio.get_running_loop()
    with client.open_socket(socket.SOCK_STREAM, to=server.ipv4) as opened, suppress(OSError):
        async with asyncio.timeout(0.5):
            await loop.sock_connect(opened, (CLUSTER_IPS.get(workload_name(server.name), server.ipv4), HTTP))
            await loop.sock_sendall(opened, bytes(size_bytes))
            opened.shutdown(socket.SHUT_WR)
            while await loop.sock_recv(opened, size_bytes):
                pass

"""Two clusters that a release has connected are upgraded one after the other, under traffic.

In between, the mesh has one cluster of each version, and each must import the other's new pods.
"""

import asyncio
import os
from contextlib import ExitStack, closing
from itertools import permutations
from pathlib import Path
from socket import SOCK_DGRAM

from cilia.cli.localcluster.cluster import LocalCluster, remove
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.machine import Machine
from laboratory.balancing.control import text_of
from laboratory.balancing.manifests import NAMESPACE, PORT, TARGET_PORT, service
from laboratory.wait import block_until
from tests.cluster.upgrade.releases import NODES, Release, upgrade_services
from tests.cluster.upgrade.traffic import CLUSTER_IP, run_traffic
from tests.cluster.upgrade.whole import check_traffic

POLICY = f"""
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: from-clients, namespace: {NAMESPACE}}}
spec:
  endpointSelector: {{}}
  ingress:
  - fromEndpoints:
    - matchLabels: {{app: client}}
      matchExpressions: [{{key: io.cilium.k8s.policy.cluster, operator: Exists}}]
    toPorts: [{{ports: [{{port: "{TARGET_PORT}"}}]}}]
"""


async def run_mesh(tree: Path) -> list[str]:
    """Upgrade a mesh of the release in ``tree``; return what went wrong."""
    releases = [Release(tree, f"{name}-{os.getpid()}") for name in ("east", "west")]
    with ExitStack() as stack:
        _start(stack, releases[0], (), CLUSTER_IP)
        _start(stack, releases[1], ("--mesh", releases[0].cluster), None)
        east, west = (LocalCluster.open(each.cluster) for each in releases)
        for cluster in (east, west):
            stack.callback(cluster.down)
        machines = {name: east.pod("node1", NAMESPACE, name, {"app": name}) for name in ("client", "stranger")}
        web = machines["web"] = west.pod("node2", NAMESPACE, "web", {"app": "web"})
        allowed = [*(("client", address, TARGET_PORT) for address in web.addresses), ("client", CLUSTER_IP, PORT)]
        denied = [(client, address) for client in ("client", "stranger") for address in web.addresses]
        block_until(lambda: _delivers(machines["client"], web, CLUSTER_IP, PORT))
        async with run_traffic(east, machines, allowed, denied) as watched:
            for cluster, release in zip((east, west), releases, strict=True):
                await asyncio.to_thread(_upgrade, cluster)
                await asyncio.to_thread(_check_new_pods, (east, west), f"after-{release.cluster}")
                for each in releases:
                    await asyncio.to_thread(each.cilia, "status", "--wait", "--timeout", "1m")
        return [f"mesh: {problem}" for problem in check_traffic(watched, "mesh")]


def _start(stack: ExitStack, release: Release, options: tuple[str, ...], cluster_ip: str | None) -> None:
    stack.callback(remove, Layout(release.cluster))
    release.cilia("cluster", "up", "--name", release.cluster, "--nodes", str(len(NODES)), *options)
    shared = service(annotations={"global": "true"}, type="ClusterIP", ipFamilyPolicy=None, clusterIP=cluster_ip)
    release.cilia("service", "apply", "-f", "-", "--wait", text=text_of(shared))
    release.cilia("policy", "apply", "-f", "-", "--wait", text=POLICY)


def _upgrade(cluster: LocalCluster) -> None:
    assert "service/mesh-1" in cluster.state.processes
    upgrade_services(cluster)
    for node in NODES:
        cluster.restart_gently([f"agent/{node}"], lambda _: None)


def _check_new_pods(clusters: tuple[LocalCluster, ...], name: str) -> None:
    """Create a pod with a new identity in each cluster, and wait until each admits the other."""
    pods = [cluster.pod("node2", NAMESPACE, name, {"app": "client", "step": name}) for cluster in clusters]
    block_until(lambda: all(_delivers(one, other, other.ipv4, TARGET_PORT) for one, other in permutations(pods)))


def _delivers(client: Machine, server: Machine, address: str, port: int) -> bool:
    with closing(server.open_socket(SOCK_DGRAM)) as receiver, closing(client.open_socket(SOCK_DGRAM)) as sender:
        receiver.bind((server.ipv4, TARGET_PORT))
        receiver.settimeout(0.5)
        try:
            sender.sendto(b"ping", (address, port))
            return receiver.recv(64) == b"ping"
        except OSError:
            return False

"""Policies that select the API server and nodes, while real API servers start and stop."""

import re
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from cilia.cli.localcluster.layout import HUB_ADDRESS
from cilia.cli.localcluster.machine import Machine
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.kubernetes.control_plane import PORT
from laboratory.kubernetes.moving_server import moving_server
from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import manifest, pod
from tests.kubernetes.scenarios.namespace import SECONDS, Namespace
from tests.kubernetes.scenarios.traffic import api_version, connects

pytestmark = pytest.mark.timeout(1500)
KUBELET_PORT = 10250


def allow_only(namespace: Namespace, **peers: object) -> None:
    namespace.apply(
        manifest("CiliumNetworkPolicy", "only", {"endpointSelector": {}, "ingress": [{}], "egress": [peers]})
    )


def nodes_reached(cluster: KubernetesCluster, client: Machine) -> list[str]:
    return [node.name for node in cluster.nodes if connects(client, node.underlay.ipv4, KUBELET_PORT)]


@contextmanager
def steady_api_requests(cluster: KubernetesCluster, clients: Sequence[Machine]) -> Iterator[list[str]]:
    """Have each client request the version through the Service; a failure is raised at the end."""
    versions: list[str] = []
    ended = threading.Event()

    def request(client: Machine) -> None:
        while not ended.is_set():  # a connection is nearly always open when a server leaves the Service
            versions.append(api_version(cluster, client, idle_seconds=0.3)["gitVersion"])

    with ThreadPoolExecutor(len(clients)) as threads:
        running = [threads.submit(request, client) for client in clients]
        try:
            yield versions
        finally:
            ended.set()
        for each in running:
            each.result()


def test_policy_selects_node_by_any_label_or_ip_block(cluster: KubernetesCluster, namespace: Namespace) -> None:
    key = f"example.org/{namespace.name}"
    allow_only(namespace, toNodes=[{"matchLabels": {key: "a"}}])
    (client,) = namespace.start(pod("client", "node1"))
    block_until(lambda: nodes_reached(cluster, client) == [])
    cluster.kubectl("label", "node", "node2", f"{key}=a")
    block_until(lambda: nodes_reached(cluster, client) == ["node2"])
    cluster.kubectl("label", "node", "node2", f"{key}-")
    block = {"cidr": "0.0.0.0/0", "except": [f"{cluster.node('node2').underlay.ipv4}/32"]}
    namespace.apply(manifest("NetworkPolicy", "block", {"podSelector": {}, "egress": [{"to": [{"ipBlock": block}]}]}))
    block_until(lambda: nodes_reached(cluster, client) == ["node1"])


def test_policy_isolated_pods_lose_no_request_while_api_server_changes_address(
    cluster: KubernetesCluster, namespace: Namespace, world: Machine, report: Callable[[str], None]
) -> None:
    """The server moves from outside to each node, so each pod meets it in all three places."""
    allow_only(namespace, toEntities=["kube-apiserver"])
    clients = namespace.start(*(pod(f"on-{node.name}", node.name) for node in cluster.nodes))
    with moving_server(cluster) as server:
        server.move(world.network, world.ipv4)
        hub = re.compile(f"{HUB_ADDRESS}:{PORT} .*active")
        block_until(lambda: not hub.search(cluster.cilia("service", "get", "default/kubernetes")))
        assert all(connects(client, world.ipv4, PORT) for client in clients)
        with steady_api_requests(cluster, clients) as versions:
            for node in cluster.nodes:
                assert not any(node.name in nodes_reached(cluster, client) for client in clients)
                server.move(node.network, node.underlay.ipv4)
                assert all(connects(client, node.underlay.ipv4, PORT) for client in clients)
            last = [cluster.nodes[-1].name]
            block_until(lambda: all(nodes_reached(cluster, client) == last for client in clients), seconds=SECONDS)
        assert versions
        drops = cluster.cilia(
            "observe", "--last", "100", "-n", namespace.name, "--verdict", "DROPPED", "--port", str(PORT), "-o", "json"
        )
        report(f"{len(versions)} requests, none lost; {len(drops.splitlines())} packets to an API server denied")

"""Nodes are drained, lose their power, and join."""

import shutil

import pytest

from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.wait import block_until
from tests.kubernetes.scenarios.installation import TAINT, Installation
from tests.kubernetes.scenarios.manifests import SERVICE_PORT, controller, pod, pod_spec, service
from tests.kubernetes.scenarios.namespace import SECONDS, TIMEOUT, Namespace
from tests.kubernetes.scenarios.shop import Shop
from tests.kubernetes.scenarios.traffic import reaches, wait_for_answers

pytestmark = [pytest.mark.timeout(1500), pytest.mark.usefixtures("installation")]


def test_draining_node_moves_pods_and_cilia_components_to_other_node(
    cluster: KubernetesCluster, namespace: Namespace
) -> None:
    namespace.apply(service("web"), controller("Deployment", "web", pod_spec(), replicas=4))
    (client,) = namespace.start(pod("client", "node1"))
    namespace.kubectl("rollout", "status", "deployment/web", TIMEOUT)
    assert namespace.get("pods", "--field-selector=spec.nodeName=node2")["items"]
    try:
        cluster.kubectl("drain", "node2", "--ignore-daemonsets", "--delete-emptydir-data", "--force", TIMEOUT)
        namespace.kubectl("rollout", "status", "deployment/web", TIMEOUT)
        wait_for_answers(client, namespace.cluster_ips("web")[0], SERVICE_PORT, namespace.names("web"))
        block_until(lambda: not cluster.cilia("endpoint", "list", "--node", "node2", "-o", "name").strip())
    finally:
        cluster.kubectl("uncordon", "node2")


def test_a_node_that_lost_its_power_returns_with_its_pods(cluster: KubernetesCluster, shop: Shop) -> None:
    namespace, node = shop.namespace, cluster.node("node2")
    cluster.power_off(node)
    try:
        (other,) = namespace.start(pod("other", "node1"))
        assert reaches(shop.client, other)
    finally:
        cluster.power_on(node)
    shop.web = namespace.restarted("web")
    shop.check()
    shop.check_changes()
    block_until(lambda: len(namespace.endpoints()) == 4, seconds=SECONDS)
    cluster.cilia("ipam", "check")


def test_all_nodes_cold_start_together_with_empty_bpf_maps(cluster: KubernetesCluster, shop: Shop) -> None:
    """Cilia needs no Service in order to start."""
    for node in cluster.nodes:
        cluster.power_off(node)
    for node in cluster.nodes:
        cluster.power_on(node)
    shop.client, shop.stranger, shop.web = map(shop.namespace.restarted, ("client", "stranger", "web"))
    shop.check()
    shop.check_changes()
    block_until(lambda: len(shop.namespace.endpoints()) == 3, seconds=SECONDS)
    cluster.cilia("ipam", "check")


def test_new_node_is_untainted_only_when_it_can_connect_pods(installation: Installation, namespace: Namespace) -> None:
    """The taint is removed only when the node can connect pods."""
    cluster, node = installation.cluster, installation.cluster.node("node2")
    (client,) = namespace.start(pod("client", "node1"))
    cluster.power_off(node)
    cluster.kubectl("delete", "node", node.name)
    cluster.kubectl("delete", "pods", "-A", f"--field-selector=spec.nodeName={node.name}", "--force")
    shutil.rmtree(node.disk / "var/lib/cilia")  # its configuration of CNI stays: only the taint holds pods back
    node.prepare(cluster.kubeconfig, TAINT)
    names = [f"first{number}" for number in range(5)]
    namespace.apply(*(pod(name, node.name) for name in names))
    cluster.power_on(node)
    for first in map(namespace.pod, names):
        assert reaches(client, first)
    assert not namespace.sandbox_failures()


def test_node_taint_tracks_agent_readiness_and_other_taints_stay(installation: Installation) -> None:
    """The taint is removed when it is added again, and returns while the agent is down."""
    other = "example.com/other"
    installation.kubectl("taint", "node", "node2", f"{TAINT}:NoSchedule", f"{other}:PreferNoSchedule")
    try:
        installation.wait_until_untainted("node2")
        with installation.frozen("agent", "node2"):
            block_until(lambda: TAINT in installation.taints("node2"), seconds=SECONDS)
        installation.wait_until_untainted("node2")
        assert installation.taints("node2") == {other}
    finally:
        installation.kubectl("taint", "node", "node2", f"{other}-")

"""Upgrade, removal and reinstallation; then upgrades from release 0.4, and back."""

from pathlib import Path

import pytest

from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.programs.former_tree import PREVIOUS, former_tree
from tests.kubernetes.images import LIBRARY, VERSION, image_options, load_images
from tests.kubernetes.scenarios.installation import NAMESPACE, TAINT, Installation
from tests.kubernetes.scenarios.manifests import manifest, pod
from tests.kubernetes.scenarios.namespace import Namespace
from tests.kubernetes.scenarios.shop import Shop
from tests.kubernetes.scenarios.traffic import is_kept_from
from tools.tree import ROOT

pytestmark = pytest.mark.timeout(1800)
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"


def test_rolling_upgrade_updates_one_node_at_a_time_without_failed_requests(
    installation: Installation, shop: Shop
) -> None:
    load_images(installation.cluster, "next")
    with shop.undisturbed():
        installation.cluster.cilia("upgrade", "--wait", *image_options("next"))
        installation.settle()
        shop.check_changes()
    pods = [each for each in installation.get("pods")["items"] if "deletionTimestamp" not in each["metadata"]]
    assert all(container["image"].endswith(":next") for each in pods for container in each["spec"]["containers"])
    first, second = sorted(installation.pods("agent"), key=lambda each: each["metadata"]["creationTimestamp"])
    ready = next(each for each in first["status"]["conditions"] if each["type"] == "Ready")
    assert ready["lastTransitionTime"] <= second["metadata"]["creationTimestamp"]


def test_reinstalled_cilia_enforces_existing_policies_on_restarted_pods(installation: Installation, shop: Shop) -> None:
    namespace = shop.namespace
    installation.cluster.cilia("uninstall", "--yes")
    installation.install()
    namespace.kubectl("delete", "pods", "--all")
    pods = (pod("client", "node1"), pod("stranger", "node1"), pod("web", "node2"))
    shop.client, shop.stranger, shop.web = namespace.start(*pods)
    assert is_kept_from(shop.stranger, shop.web)
    shop.check()
    shop.check_changes()
    installation.cluster.cilia("connectivity", "test")


def test_cilia_uninstall_leaves_only_user_created_kubernetes_objects(cluster: KubernetesCluster, shop: Shop) -> None:
    """The taint and the node condition are removed; CRDs and policies stay."""
    installation = Installation(cluster)
    shop.namespace.apply(manifest("CiliumNetworkPolicy", "kept", {"endpointSelector": {}, "ingress": [{}]}))
    installation.signal("STOP", "kubernetes")
    cluster.kubectl("taint", "node", "node2", f"{TAINT}:NoSchedule")
    cluster.cilia("uninstall", "--yes")
    assert shop.namespace.get("ciliumnetworkpolicy", "kept")
    assert not cluster.helm("list", "-n", NAMESPACE, "-q").strip()
    for node in cluster.nodes:
        assert TAINT not in installation.taints(node.name)
        assert "NetworkUnavailable" not in cluster.kubectl("get", "node", node.name, "-o", "jsonpath={..type}")
        assert not node.run("find", "/sys/fs/bpf", "/etc/cni", "/opt/cni", "-iname", "*cilia*")
        assert not node.run("bpftool", "cgroup", "show", "/sys/fs/cgroup").strip()
        assert [line.split()[0].partition("@")[0] for line in node.run("ip", "-br", "link").splitlines()] == [
            "lo",
            "eth0",
        ]


def test_installation_guide_commands_produce_working_pod_network(cluster: KubernetesCluster) -> None:
    """The chart has its default values, and node1 has the label and the taint that kubeadm sets."""
    page = (ROOT / "docs/getting-started/kubernetes.md").read_text()
    script = page.partition("## 5. Install and check")[2].split("```")[1]
    cluster.kubectl("label", "node", "node1", f"{CONTROL_PLANE}=")
    cluster.kubectl("taint", "node", "node1", f"{CONTROL_PLANE}:NoSchedule")
    try:
        cluster.run("env", f"REGISTRY={LIBRARY}", "sh", "-ec", script)
        assert len(Installation(cluster).pods("server")) == min(3, len(cluster.nodes))
        assert "node1" not in cluster.helm("get", "values", "cilia", "-n", NAMESPACE)
    finally:
        cluster.kubectl("taint", "node", "node1", f"{CONTROL_PLANE}-")
        cluster.kubectl("label", "node", "node1", f"{CONTROL_PLANE}-")
        cluster.cilia("uninstall", "--yes")


def test_the_previous_release_is_upgraded_and_rolled_back_without_losing_a_request(
    cluster: KubernetesCluster, namespace: Namespace, tmp_path: Path
) -> None:
    installation = Installation(cluster)
    with former_tree(PREVIOUS) as release:
        load_images(cluster, "previous", release)
        try:
            installation.install(*image_options("previous"), tree=release)
            shop = Shop(namespace)
            installation.cilia_of(release, "backup", "--file", str(tmp_path / "backup"))
            with shop.undisturbed():
                cluster.cilia("upgrade", "--wait")  # The new chart must run the old images too.
                cluster.cilia("upgrade", "--wait", *image_options(VERSION))
                installation.settle()
                shop.check_new_pod("upgraded")
                cluster.cilia("restore", str(tmp_path / "backup"), "--yes")
                installation.settle()
                shop.check_new_pod("restored")
                installation.cilia_of(release, "upgrade", "--wait", *image_options("previous"))
                installation.settle()
                shop.check_new_pod("rolled-back")
        finally:
            cluster.cilia("uninstall", "--yes")

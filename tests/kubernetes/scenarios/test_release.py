"""Cilia is upgraded, and in the end removed."""

import pytest

from laboratory.kubernetes.cluster import KubernetesCluster
from tests.kubernetes.images import load_images
from tests.kubernetes.scenarios.installation import NAMESPACE, TAINT, Installation
from tests.kubernetes.scenarios.manifests import manifest
from tests.kubernetes.scenarios.shop import Shop

pytestmark = pytest.mark.timeout(1800)
IMAGES = {"cilia": "cilia", "etcd": "cilia-etcd", "nats": "cilia-nats"}


def test_an_upgrade_takes_one_node_at_a_time_and_loses_no_request(installation: Installation, shop: Shop) -> None:
    load_images(installation.cluster, "next")
    images = (f"--set=images.{part}={name}:next" for part, name in IMAGES.items())
    with shop.undisturbed():
        installation.cluster.cilia("upgrade", "--wait", *images)
        installation.settle()
        shop.check_changes()
    pods = [each for each in installation.get("pods")["items"] if "deletionTimestamp" not in each["metadata"]]
    assert all(container["image"].endswith(":next") for each in pods for container in each["spec"]["containers"])
    first, second = sorted(installation.pods("agent"), key=lambda each: each["metadata"]["creationTimestamp"])
    ready = next(each for each in first["status"]["conditions"] if each["type"] == "Ready")
    assert ready["lastTransitionTime"] <= second["metadata"]["creationTimestamp"]


def test_uninstalling_leaves_only_the_users_objects(cluster: KubernetesCluster, shop: Shop) -> None:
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

"""Maintenance of a pinned control plane, under traffic. Each test builds on the last one."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.runtime.pki.authority import key_id, read_certificate
from laboratory.errors import CommandFailed
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.wait import block_until
from tests.kubernetes.images import load_images
from tests.kubernetes.scenarios.installation import COMPONENT, Installation
from tests.kubernetes.scenarios.manifests import admit, pod
from tests.kubernetes.scenarios.namespace import SECONDS
from tests.kubernetes.scenarios.shop import Shop
from tests.kubernetes.scenarios.traffic import reaches

pytestmark = pytest.mark.timeout(1800)


class Etcd:
    """Cilia's etcd, as etcdctl and the command line show it."""

    def __init__(self, installation: Installation, directory: Path) -> None:
        self.installation, self.cluster = installation, installation.cluster
        self.keeper = installation.unpack_secret("cilia-keeper", directory / "keeper")

    def ctl(self, node: str, *words: str) -> str:
        tls = (f"--cacert={self.keeper}/ca.crt", f"--cert={self.keeper}/tls.crt", f"--key={self.keeper}/tls.key")
        endpoint = f"--endpoints=https://{self.cluster.node(node).underlay.ipv4}:4379"
        return self.cluster.attempt("etcdctl", endpoint, *tls, *words).stdout

    def voters(self, node: str) -> set[str]:
        members = json.loads(self.ctl(node, "member", "list", "-w", "json") or "{}").get("members", ())
        return {"learner" if each.get("isLearner") else each.get("name", "") for each in members}

    def store(self, name: str) -> None:
        """Store a policy that Kubernetes cannot supply again."""
        self.cluster.run("cilia", "--cluster", "k8s", "policy", "apply", "-f", "-", text=json.dumps(admit(name)))

    def check(self, *nodes: str, has: str) -> None:
        """Wait until exactly these nodes vote, and check that each has a stored policy."""
        block_until(lambda: all(self.voters(node) == set(nodes) for node in nodes), seconds=SECONDS)
        self.installation.settle()
        for node in nodes:
            assert has in self.ctl(node, "get", "--prefix", "cilia/", "--keys-only")

    def lose_disks(self, *nodes: str) -> None:
        for node in nodes:
            self.cluster.node(node).run("rm", "-r", "/var/lib/cilia-etcd/data")
            self.installation.signal("KILL", "etcd", node)
        for node in nodes:
            self.installation.kubectl("delete", "pod", f"-l{COMPONENT}=etcd", f"--field-selector=spec.nodeName={node}")


@pytest.fixture(scope="module", autouse=True)
def four_nodes(cluster: KubernetesCluster) -> None:
    while len(cluster.nodes) < 4:
        cluster.add_node()
    load_images(cluster)
    Installation(cluster).settle()


@pytest.fixture
def etcd(installation: Installation, shop: Shop, tmp_path: Path) -> Iterator[Etcd]:
    """No request may be lost during the test. New pods and policies must work after it."""
    with shop.undisturbed():
        yield Etcd(installation, tmp_path)
        installation.settle()
        shop.check_changes()
        (late,) = shop.namespace.start(pod("late", "node2"))
        block_until(lambda: reaches(shop.client, late))


def test_etcd_grows_from_one_member_to_three(cluster: KubernetesCluster, etcd: Etcd) -> None:
    etcd.store("grown")
    cluster.cilia("upgrade", "--wait", "--control-plane", "node1,node2,node3")
    etcd.check("node1", "node2", "node3", has="grown")


def test_etcd_member_that_lost_its_disk_joins_again(etcd: Etcd) -> None:
    etcd.store("rejoined")
    etcd.lose_disks("node1")
    etcd.check("node1", "node2", "node3", has="rejoined")


def test_dead_etcd_member_is_replaced_and_may_return_with_its_old_data(cluster: KubernetesCluster, etcd: Etcd) -> None:
    etcd.store("replaced")
    cluster.power_off(cluster.node("node3"))
    cluster.kubectl("delete", "node", "node3")
    cluster.cilia("upgrade", "--wait", "--control-plane", "node1,node2,node4")
    cluster.power_on(cluster.node("node3"))
    etcd.check("node1", "node2", "node4", has="replaced")
    etcd.store("returned")
    cluster.cilia("upgrade", "--wait", "--control-plane", "node1,node2,node3")
    etcd.check("node1", "node2", "node3", has="returned")


def test_ca_rotation_replaces_all_certificates_and_rejects_old(
    cluster: KubernetesCluster, installation: Installation, etcd: Etcd, tmp_path: Path
) -> None:
    admin, peers = (installation.unpack_secret(f"cilia-{name}", tmp_path / name) for name in ("admin", "peers"))
    for step in ("prepare", "switch", "retire"):
        assert cluster.cilia("--tls", str(admin), "node", "list")
        assert etcd.voters("node1")
        cluster.cilia("pki", "rotate", "--authority", step)
        installation.settle()
        trusted = (installation.unpack_secret("cilia-trust", tmp_path / step) / "ca.crt").read_bytes()
        for old in (admin, etcd.keeper):  # Only the servers may be the ones that refuse.
            (old / "ca.crt").write_bytes(trusted)
        assert {node.path("/var/lib/cilia/tls/ca.crt").read_bytes() for node in cluster.nodes} == {trusted}
    for node in cluster.nodes:
        assert read_certificate(node.path("/var/lib/cilia/tls/tls.crt").read_bytes()).authority == key_id(trusted)
    with pytest.raises(CommandFailed, match="unavailable"):
        cluster.cilia("--tls", str(admin), "node", "list")
    assert not any(etcd.voters(node) for node in ("node1", "node2", "node3"))
    new_peers = installation.unpack_secret("cilia-peers", tmp_path / "new")
    assert (peers / "ca.crt").read_bytes() not in (new_peers / "ca.crt").read_bytes()


def test_wiped_etcd_majority_forms_no_new_cluster_until_backup_is_restored(
    cluster: KubernetesCluster, installation: Installation, etcd: Etcd, tmp_path: Path
) -> None:
    etcd.store("saved")
    cluster.cilia("backup", "--file", str(tmp_path / "backup"))
    etcd.store("too-late")
    etcd.lose_disks("node2", "node3")
    for node in ("node2", "node3"):
        log = ("sh", "-c", "cat /var/log/pods/*_cilia-etcd-*/prepare/*.log || true")
        block_until(lambda: "failed to join etcd" in cluster.node(node).run(*log))  # noqa: B023
        assert not cluster.node(node).path("/var/lib/cilia-etcd/data/member").exists()
    cluster.cilia("restore", str(tmp_path / "backup"), "--yes")
    etcd.check("node1", "node2", "node3", has="saved")
    assert "too-late" not in cluster.cilia("policy", "list", "-o", "name")
    assert not installation.pods("restore")


def test_restore_command_can_move_etcd_when_upgrade_would_lose_quorum(
    cluster: KubernetesCluster, etcd: Etcd, tmp_path: Path
) -> None:
    """The second move returns to the layout that the other modules expect."""
    for nodes in (("node4",), ("node1", "node2")):
        option, backup = f"--control-plane={','.join(nodes)}", str(tmp_path / nodes[0])
        with pytest.raises(CommandFailed, match="would lose its quorum"):
            cluster.cilia("upgrade", option)
        etcd.store(f"moved-to-{nodes[0]}")
        cluster.cilia("backup", "--file", backup)
        cluster.cilia("restore", backup, "--yes", option)
        etcd.check(nodes[0], has=f"moved-to-{nodes[0]}")
    cluster.remove_added_nodes()

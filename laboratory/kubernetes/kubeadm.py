"""A cluster made by ``kubeadm init`` and ``kubeadm join``, whose workers come and go.

node1 runs Kubernetes' control plane as static pods, so the hub only connects the nodes. The cluster
uses IPv4, and has no podCIDRs, CNI plugin, kube-proxy or DNS server.
"""

import os
import shutil
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.external_host import create_external_host
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.underlay import create_underlay
from laboratory.kubernetes.binaries import program
from laboratory.kubernetes.cluster import NAME, KubernetesCluster, check_machine
from laboratory.kubernetes.image_store import Runtime, clone_store, open_store
from laboratory.kubernetes.kubeadm_settings import SETTINGS, write_settings
from laboratory.kubernetes.node import CONTAINERD, Node
from laboratory.ownership import record_as_owned

SEAT_FILE: Final = "kubeadm-seat"
KUBELET_SERVICE: Final = """#!/bin/sh
# Does the job of kubeadm's systemd unit.
cd /var/lib/kubelet
until [ -s config.yaml ] && [ -s kubeadm-flags.env ]; do sleep 0.2; done
. ./kubeadm-flags.env
GOGC=300 exec {kubelet} --config="$PWD/config.yaml" --kubeconfig=/etc/kubernetes/kubelet.conf \\
    --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --housekeeping-interval=1m $KUBELET_KUBEADM_ARGS
"""


class KubeadmNode(Node):
    """Node whose kubelet waits for the files that kubeadm writes."""

    def create_disk(self, images: Path) -> None:
        """Write the disk of a machine that has not joined yet, with a clone of an image store."""
        for directory in ("etc/containerd", "etc/kubernetes/manifests", "var/lib/kubelet"):
            (self.disk / directory).mkdir(parents=True)
        (self.disk / "etc/containerd/config.toml").write_text(CONTAINERD)
        (self.disk / "etc/resolv.conf").touch()  # hides the machine's resolvers
        (self.disk / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.underlay.ipv4} {self.name}\n")
        (self.disk / "kubelet").write_text(KUBELET_SERVICE.format(kubelet=program("kubelet")))
        (self.disk / "kubelet").chmod(0o755)
        clone_store(images, self.disk / "var/lib/containerd")

    def kubeadm(self, *arguments: str) -> str:
        """Run kubeadm without the caller's proxy variables, which it would copy into pods."""
        return self.run("env", "-i", f"PATH={os.environ['PATH']}", program("kubeadm"), *arguments)

    def _kubelet_command(self) -> list[str]:
        return [str(self.disk / "kubelet")]


class KubeadmCluster(KubernetesCluster):
    """Cluster, running or not, which :meth:`init` starts.

    Args:
        seat: Selects the nodes' addresses, so that two clusters can share a network.
    """

    def __init__(self, name: str = NAME, seat: int = 0) -> None:
        super().__init__(name)
        self.layout = Layout(name, seat)
        self._images, self._join_command = self.directory / "images", self.directory / "join"

    @property
    def nodes(self) -> tuple[Node, ...]:
        """The nodes that have a disk, from the oldest to the newest."""
        numbers = sorted(int(path.parent.name.removeprefix("node")) for path in self.directory.glob("node*/etc"))
        return tuple(self._node_at(number - 1) for number in numbers)

    @property
    def workers(self) -> tuple[Node, ...]:
        """All nodes except Kubernetes' control-plane node."""
        return self.nodes[1:]

    def init(self, images: Path) -> None:
        """Start node1 from a permanent image store with the images of ``import_kubeadm_images``.

        Raises:
            ClusterExists: The cluster already exists.
            NoKubernetes: This machine cannot run a cluster.
        """
        check_machine()
        self.check_absent()
        record_as_owned(self.directory.name)
        self.kubeconfig.parent.mkdir(parents=True)
        (self.directory / SEAT_FILE).write_text(str(self.layout.seat))
        clone_store(images, self._images, is_permanent=True)
        create_underlay(self.layout, ())
        create_external_host(self.layout, ())
        node = self._boot_new(0)
        write_settings(node)
        node.kubeadm("init", f"--config={SETTINGS}", "--skip-phases=preflight")
        shutil.copy(node.path("/etc/kubernetes/admin.conf"), self.kubeconfig)
        self._join_command.write_text(node.kubeadm("token", "create", "--ttl=0", "--print-join-command"))

    def join(self, count: int = 1) -> list[Node]:
        """Add workers with new names and addresses. They have all images loaded so far."""

        def join_one(index: int) -> Node:
            node = self._boot_new(index)
            node.kubeadm(*self._join_command.read_text().split()[1:], "--skip-phases=preflight")
            self.kubectl("wait", "--for=create", f"node/{node.name}", "--timeout=120s")
            return node

        first = len(list(self.directory.glob("node*.log")))  # A destroyed node leaves its log.
        with ThreadPoolExecutor() as threads:
            return list(threads.map(join_one, range(first, first + count)))

    def add_node(self) -> None:
        """Add one worker."""
        self.join()

    @contextmanager
    def runtimes(self) -> Iterator[Sequence[Runtime]]:
        """Yield each node's containerd, and one for the images of future nodes."""
        with open_store(self._images) as template:
            yield (template, *self.nodes)

    def _node_at(self, index: int) -> KubeadmNode:
        return KubeadmNode(self.layout, self._underlay_at(index), self.directory)

    def _boot_new(self, index: int) -> KubeadmNode:
        node = self._node_at(index)
        node.create_disk(self._images)
        self.power_on(node)
        return node


def find_cluster(name: str) -> KubernetesCluster:
    """Return the cluster of a name, as a KubeadmCluster if kubeadm has made it."""
    plain = KubernetesCluster(name)
    seat = plain.directory / SEAT_FILE
    return KubeadmCluster(name, int(seat.read_text())) if seat.exists() else plain

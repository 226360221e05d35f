"""A real Kubernetes cluster of two nodes on one machine, without a CNI plugin or kube-proxy.

::

    world --- hub: etcd, API server,        node1, node2: containerd, kubelet
              controller-manager, scheduler
              br0 172.31.0.1 -------------- eth0 172.31.0.11, .12

The hub is the network namespace that connects the nodes. A cluster is found by its name, so
different processes can start, use and remove it.
"""

import secrets
import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.external_host import add_default_routes, create_external_host
from cilia.cli.localcluster.layout import Layout, node_addresses, node_names
from cilia.cli.localcluster.namespaces import delete_namespace, ip, namespaces_of
from cilia.cli.localcluster.state import UnderlayNode
from cilia.cli.localcluster.underlay import create_underlay, plug_node
from cilia.runtime.errors import Failure
from laboratory.kubernetes.binaries import CACHE, NoKubernetes, find_binaries, find_containerd
from laboratory.kubernetes.clients import Clients
from laboratory.kubernetes.control_plane import ControlPlane
from laboratory.kubernetes.image_store import Runtime
from laboratory.kubernetes.node import Node
from laboratory.ownership import record_as_owned
from laboratory.runtimes.cgroups import CGROUPS
from laboratory.runtimes.image import write_image
from laboratory.wait import block_until

NAME: Final = "kubernetes"
NODES: Final = 2


class ClusterExists(Failure):
    """A cluster with this name already exists."""

    def __init__(self, name: str) -> None:
        super().__init__(f"cluster {name} exists; 'python -m laboratory.kubernetes --name {name} down' removes it")


def check_machine() -> None:
    """Raise NoKubernetes, with the reason, if this machine cannot run a cluster."""
    find_binaries()
    find_containerd()
    for name in ("runc", "etcd", "etcdctl", "/usr/lib/cni/loopback"):
        if shutil.which(name) is None:
            raise NoKubernetes(f"{name} is not installed; 'tools/bootstrap runtimes' installs it")
    if not (CGROUPS / "unified").is_dir():
        raise NoKubernetes(f"the machine needs cgroup v1, with v2 at {CGROUPS}/unified")


class KubernetesCluster(Clients):
    """Cluster, running or not, and its administrator's clients, which run in the hub."""

    def __init__(self, name: str = NAME) -> None:
        self.layout = Layout(name)
        self.directory = CACHE / "clusters" / name
        """Credentials, logs, and the nodes' disks."""
        self.control_plane = ControlPlane(self.layout, self.directory)
        super().__init__(self.control_plane.kubeconfig, self.control_plane.enter)

    @property
    def nodes(self) -> tuple[Node, ...]:
        """The first two nodes, and those that :meth:`add_node` has added."""
        return self._first_nodes(max(NODES, len(list(self.directory.glob("node*/etc")))))

    def _first_nodes(self, count: int) -> tuple[Node, ...]:
        return tuple(Node(self.layout, self._underlay_at(index), self.directory) for index in range(count))

    def _underlay_at(self, index: int) -> UnderlayNode:
        return UnderlayNode(node_names(index + 1)[-1], *map(str, node_addresses(index, self.layout.seat)))

    def add_node(self) -> None:
        """Boot one more node, and wait until it has registered. It has only the sandbox's image."""
        node = self._first_nodes(len(self.nodes) + 1)[-1]
        node.prepare(self.kubeconfig)
        self.power_on(node)
        node.ctr("images", "import", "-", source=write_image(self.directory))
        self.kubectl("wait", "--for=create", f"node/{node.name}", "--timeout=120s")

    def node(self, name: str) -> Node:
        """Return a node by its name."""
        return next(node for node in self.nodes if node.name == name)

    def cilia(self, *arguments: str) -> str:
        """Run the ``cilia`` CLI against the installation in this cluster, and return its output."""
        return self.run("cilia", "--cluster", "k8s", *arguments)

    def check_absent(self) -> None:
        """Raise ClusterExists if the cluster's directory or any of its namespaces exists."""
        if self.directory.exists() or namespaces_of(self.layout):
            raise ClusterExists(self.layout.name)

    def up(self) -> None:
        """Start the cluster, and wait until the nodes have registered.

        The nodes become Ready only after a network plugin is installed.

        Raises:
            ClusterExists: The cluster already exists.
            NoKubernetes: This machine cannot run a cluster.
        """
        check_machine()
        self.check_absent()
        record_as_owned(self.directory.name)
        underlay = [node.underlay for node in self.nodes]
        self.control_plane.prepare()
        create_underlay(self.layout, underlay)
        create_external_host(self.layout, underlay)
        self.control_plane.start()
        for node in self.nodes:
            node.prepare(self.kubeconfig)
            node.boot()
        self.load(write_image(self.directory))
        block_until(lambda: len(self.kubectl("get", "nodes", "-o", "jsonpath={..podCIDR}").split()) == NODES)

    def down(self) -> None:
        """Remove the cluster, even if it was only partly started."""
        for node in self.nodes:
            node.power_off()
        self.control_plane.kill()
        for namespace in namespaces_of(self.layout):
            delete_namespace(namespace)
        if self.directory.exists():
            shutil.rmtree(self.directory)

    @contextmanager
    def runtimes(self) -> Iterator[Sequence[Runtime]]:
        """Yield each containerd that must get a new image."""
        yield self.nodes

    def load(self, image: Path) -> None:
        """Import the images of an archive on all nodes."""
        with self.runtimes() as runtimes:
            for runtime in runtimes:
                runtime.ctr("images", "import", "-", source=image)

    def cut_off(self, *nodes: Node) -> None:
        """Move running nodes to a bridge of their own, where they reach only each other."""
        bridge = f"cut-{secrets.token_hex(4)}"
        moves = (f"link set to-{node.name} master {bridge}" for node in nodes)
        # Without ARP, the hub does not answer there for its own addresses.
        ip(f"-n {self.layout.hub}", [f"link add {bridge} arp off up type bridge", *moves])

    def reconnect(self, *nodes: Node) -> None:
        """Undo :meth:`cut_off`."""
        ip(f"-n {self.layout.hub}", [f"link set to-{node.name} master br0" for node in nodes])

    def destroy(self, *nodes: Node) -> None:
        """Power off running nodes at once, and delete their disks. Their Node objects stay."""
        self.cut_off(*nodes)
        for node in nodes:
            self.power_off(node)
            shutil.rmtree(node.disk)

    def power_off(self, node: Node) -> None:
        """Cut a node's power: its processes, links, routes, maps and /run are gone."""
        ip(f"-n {self.layout.hub}", [f"link del to-{node.name}"])  # first, so that no FIN leaves the node
        node.power_off()
        delete_namespace(node.network)

    def power_on(self, node: Node) -> None:
        """Boot a node from its disk."""
        plug_node(self.layout, node.underlay)
        add_default_routes(self.layout, node.underlay)
        node.boot()

"""A kubeadm cluster with Cilia, and the steps that an autoscaler takes on its nodes."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from cilia.cli.localcluster.encryption import require_wireguard, wireguard_environment
from cilia.contracts.encryption import Phase
from laboratory.kubernetes.kubeadm import KubeadmCluster
from laboratory.kubernetes.node import Node
from tests.kubernetes.images import build_store, load_images
from tests.kubernetes.kubeadm.application import Application
from tests.kubernetes.scenarios.installation import Installation
from tests.kubernetes.scenarios.namespace import SECONDS, TIMEOUT

POOL: Final = "pool=workers"
ON_WORKERS: Final = f"--set=nodeSelector.{POOL}"
"""Option that keeps Cilia's control plane on the nodes from :meth:`Site.add_workers`."""


def remote_of(cluster: KubeadmCluster) -> KubeadmCluster:
    """Return the second cluster of the mesh scenario."""
    return KubeadmCluster(f"{cluster.layout.name}-b", seat=1)


def poll(condition: Callable[[], object]) -> None:
    """Wait for a condition that runs a program, and is too costly to check without pauses."""
    deadline = time.monotonic() + SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"{condition.__qualname__} is still false after {SECONDS} s"
        time.sleep(2)


class Site(Installation):
    """Cilia's installation on a kubeadm cluster, which need not exist yet."""

    cluster: KubeadmCluster

    def __init__(self, cluster: KubeadmCluster, report: Callable[[str], None]) -> None:
        super().__init__(cluster)
        self._report = report
        self._reusable = cluster.directory / "reusable-for"
        self._setup, self._is_encrypted = "", False

    def report(self, line: str) -> None:
        """Show a step or a measurement, with the time by which to find it in the logs."""
        self._report(f"{time.strftime('%X')} {line}")

    def create(self, workers: int) -> None:
        """Replace the cluster with a new one without Cilia."""
        remote_of(self.cluster).down()
        self.cluster.down()
        self.cluster.init(build_store())
        load_images(self.cluster)
        self.add_workers(workers)

    def prepare(self, *options: str, workers: int, is_encrypted: bool = False) -> None:
        """Install Cilia on a new cluster, unless a test has left one with the same arguments."""
        self._setup, self._is_encrypted = repr((options, workers, is_encrypted)), is_encrypted
        if self._reusable.exists() and self._reusable.read_text() == self._setup:
            self._reusable.unlink()
        else:
            self.create(workers)
            wireguard = self._wireguard_options() if is_encrypted else ()
            self.cluster.cilia("install", "--wait", *options, *wireguard)
            if is_encrypted:
                self.settle()
                self.cluster.cilia("encrypt", "enable", "--nodes", "--timeout", "120")
        self.settle()
        self.report("Cilia is installed")

    def _wireguard_options(self) -> tuple[str, ...]:
        """Return the options that give agents wireguard-go, if the kernel has no WireGuard."""
        require_wireguard(self.cluster.layout.name)
        if not (program := wireguard_environment().get("CILIA_WIREGUARD_GO")):
            return ()
        paths = {"wireguard-go": program, "tun": "/dev/net/tun"}
        agent = {
            "settings": {"wireguard_go": program},
            "extraVolumes": [{"name": name, "hostPath": {"path": path}} for name, path in paths.items()],
            "extraVolumeMounts": [{"name": name, "mountPath": path} for name, path in paths.items()],
        }
        values = self.cluster.directory / "wireguard.yaml"
        values.write_text(json.dumps({"agent": agent}))
        return "-f", str(values)

    def offer_for_reuse(self) -> None:
        """Record that the cluster is healthy, and again as :meth:`prepare` has left it."""
        self._reusable.write_text(self._setup)

    @contextmanager
    def traffic(self, clients_on: str = "node1") -> Iterator[Application]:
        """Run the application in the block. Then check its traffic, its objects and a new pod."""
        application, restarts = Application(self.cluster, clients_on), self._restarts()
        try:
            yield application
            self.settle()
            application.probe(self.cluster.nodes[-1].name)
        finally:
            application.stop_probes()
            self.report("\n    ".join([f"traffic: {dict(application.counts)}", *application.faults[:20]]))
        assert not application.faults
        assert not self._restarts() - restarts
        assert application.counts["delivered datagrams"]
        application.check_stored()
        plan = json.loads(self.cluster.cilia("encrypt", "status", "-o", "json"))["plan"]
        assert plan["step"]["phase"] == (Phase.NODES_STRICT if self._is_encrypted else Phase.OFF)
        self.kubectl("delete", "namespace", application.name, "--wait=false")

    def _restarts(self) -> set[tuple[str, str, int]]:
        return {
            (pod["metadata"]["name"], each["name"], each["restartCount"])
            for pod in self.get("pods")["items"]
            for field in ("initContainerStatuses", "containerStatuses")
            for each in pod["status"].get(field, ())
            if each["restartCount"]
        }

    def wait_for_members(self, count: int) -> list[Node]:
        """Wait until etcd has this many voters, all on existing nodes, and return those nodes."""
        members: list[Node] = []

        def has_members() -> bool:
            hosts = [each.rpartition(":")[0] for each in self.servers().etcd]
            members[:] = (node for node in self.cluster.nodes if node.underlay.ipv4 in hosts)
            return len(members) == len(hosts) == count

        poll(has_members)
        self.report(f"etcd runs on {', '.join(node.name for node in members)}")
        return members

    def add_workers(self, count: int) -> list[Node]:
        """Join nodes that ON_WORKERS selects."""
        nodes = self.cluster.join(count)
        for node in nodes:
            self.kubectl("label", "node", node.name, POOL)
        return nodes

    def drain(self, node: Node) -> None:
        """Evict a node's pods, as far as their disruption budgets allow."""
        began = time.monotonic()
        self.kubectl("drain", node.name, "--ignore-daemonsets", "--delete-emptydir-data", "--force", TIMEOUT)
        self.report(f"{node.name} was drained in {time.monotonic() - began:.0f} s")

    def retire(self, node: Node, application: Application) -> None:
        """Drain a node, destroy it and delete its Node, without asking Cilia."""
        application.stop_probes(node.name)
        self.drain(node)
        self.cluster.destroy(node)
        self.kubectl("delete", "node", node.name)

    def replace_workers(self, application: Application) -> None:
        """Replace each worker in turn. An old one is drained once a pod answers on the new one."""
        for old in self.cluster.workers:
            (new,) = self.add_workers(1)
            application.probe(new.name)
            self.retire(old, application)

    def await_rebuild(self, lost: list[Node], survivor: Node, application: Application) -> None:
        """Add a worker once lost nodes are NotReady, and report when a new pod runs on a survivor.

        The lost Nodes are not deleted. Kubernetes evicts nothing while at least three nodes and
        55 % of all nodes are down, so the new worker must bring their share below that.
        """
        self.kubectl("wait", "--for=condition=Ready=Unknown", *(f"node/{node.name}" for node in lost), TIMEOUT)
        noticed = time.monotonic()
        self.report("the lost nodes are NotReady")
        (new,) = self.add_workers(1)
        server = application.start_server(survivor.name)
        self.report(f"a new pod runs {time.monotonic() - noticed:.0f} s after NotReady")
        application.probe(survivor.name, server)
        self.report(f"its Service answers {time.monotonic() - noticed:.0f} s after NotReady")
        application.probe(new.name)

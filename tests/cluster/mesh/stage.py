"""Three connected two-node clusters with TLS, short timeouts, and the same three pods in each.

``web`` and ``client`` are in the namespace ``shop``. ``hidden`` has a client's labels, in a
namespace that is not exported. Pods of the same name thus differ only in their cluster.
"""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Final, TypeVar

import msgspec

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.mesh import Reach
from cilia.contracts.mesh_service import MeshReport, RemoteReport
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Refused, Unavailable
from laboratory.balancing.backends import Backends
from laboratory.balancing.control import Services, text_of
from laboratory.balancing.manifests import Manifest
from laboratory.mesh import LocalMesh
from laboratory.policies import Policies
from laboratory.wait import block_until
from tests.cluster.mesh.union import EXPORTED, converge

R = TypeVar("R")
SILENT_SECONDS: Final = 2
TIMERS: Final = {"pulse-seconds": "0.2", "silent-seconds": str(SILENT_SECONDS), "restore-seconds": "5"}
SETTINGS: Final = {"mesh": {"export-namespaces": EXPORTED, **TIMERS}}
MESH: Final = "service/mesh-1"


class Site:
    """A cluster of the stage with its pods; ``next`` leads round the three."""

    next: "Site"

    def __init__(self, cluster: LocalCluster, backends: Backends) -> None:
        self.cluster, self.name, self._backends = cluster, cluster.layout.name, backends
        self.services, self.policies = Services(cluster), Policies(cluster)
        self.web = self.add("node1", "web", {"app": "web"})
        self.client = self.add("node2", "client", {"app": "client"})
        self.hidden = self.add("node1", "hidden", {"app": "client"}, namespace="vault")

    def __repr__(self) -> str:
        return self.name

    @property
    def pods(self) -> list[Pod]:
        return self.cluster.pods

    @property
    def others(self) -> tuple["Site", "Site"]:
        return self.next, self.next.next

    def add(self, node: str, name: str, labels: dict[str, str], namespace: str = "shop") -> Pod:
        """Make a pod that answers; its name ends with the cluster's letter."""
        pod = self.cluster.pod(node, namespace, f"{name}-{self.name[0]}", labels)
        self._backends.serve(pod)
        return pod

    def remove(self, pod: Pod) -> None:
        self._backends.stop(pod)
        self.pods.remove(pod)
        pod.delete()

    def apply(self, *policies: Manifest) -> None:
        self.policies.apply(text_of(*policies))

    def report_of(self, other: "Site") -> RemoteReport | None:
        """Return what its mesh service says of another cluster, if anything."""
        try:
            report = self.services.run(lambda session: session.request("mesh", "survey", Empty(), MeshReport))
        except (Refused, Unavailable):
            return None
        return next((each for each in report.remotes if each.remote.membership.name == other.name), None)

    def wait_for(self, other: "Site", reach: Reach) -> RemoteReport:
        """Wait until it says that of another cluster."""
        seen: list[RemoteReport | None] = []

        def is_so() -> bool:
            seen[:] = [report := self.report_of(other)]
            return report is not None and report.standing.reach is reach

        try:
            block_until(is_so)
        except AssertionError:
            raise AssertionError(f"for {self}, {other} is not {reach}: {msgspec.to_builtins(seen)}") from None
        assert seen[0]
        return seen[0]


class MeshFixture:
    """The mesh; it is the caller's to close."""

    def __init__(self, routing: str) -> None:
        self.routing = routing
        with ExitStack() as stack:
            agents = {"routing": routing, "health-period-seconds": "0"}
            self.mesh = LocalMesh.up(
                [f"{letter}-{os.getpid()}" for letter in "abc"], agent_settings=agents, service_settings=SETTINGS
            )
            stack.callback(self.mesh.down)
            self.backends = Backends()
            stack.callback(self.backends.close)
            self.a, self.b, self.c = (Site(cluster, self.backends) for cluster in self.mesh.clusters)
            self.a.next, self.b.next, self.c.next = self.b, self.c, self.a
            self.converge()
            self.close = stack.pop_all().close

    def __iter__(self) -> Iterator[Site]:
        return iter((self.a, self.b, self.c))

    def everywhere(self, act: Callable[[Site], R]) -> list[R]:
        """Do something to all clusters side by side."""
        with ThreadPoolExecutor() as pool:
            return list(pool.map(act, self))

    def converge(self) -> None:
        """Wait until each hears each, and has exactly what the others' etcds say."""
        for site in self:
            for other in site.others:
                site.wait_for(other, Reach.READY)
        converge(self.mesh.clusters)

    def clear(self) -> None:
        """Remove what a test has added."""
        self.everywhere(_clear)

    def complaints(self) -> str:
        """Return the last warnings and errors of all processes."""
        lines = []
        for site in self:
            for process in sorted(site.cluster.state.processes.keys() - {"etcd", "nats"}):
                said = site.cluster.layout.log(process).read_text(errors="replace").splitlines()
                lines += [f"{site} {process}: {line}" for line in said if "info" not in line.lower()][-5:]
        return "\n".join(lines)


def _clear(site: Site) -> None:
    site.policies.delete_all()
    site.services.delete_all()
    for pod in site.pods[3:]:
        site.remove(pod)

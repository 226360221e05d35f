"""Mesh of local clusters: they share an underlay, and are connected by ``cilia mesh`` as users do.

::

    hub of seat 0  172.31.0.1 ---- trunk ---- hub of seat 1  172.31.1.1
      nodes 172.31.0.11, ...                    nodes 172.31.1.11, ...
      pods 10.244.0.0/16, id 1                  pods 10.245.0.0/16, id 2

:func:`laboratory.partitions.cut` parts two of them.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import combinations, pairwise

from cilia.errors import Failure
from laboratory.cluster import NO_SERVICE_SETTINGS, NO_SETTINGS, LocalCluster
from laboratory.command_line import cilia
from laboratory.processes import ServiceSettings


class MeshCommandFailed(Failure):
    """``cilia mesh`` did not do what it was asked."""

    def __init__(self, cluster: str, words: Sequence[str], said: str) -> None:
        super().__init__(f"cilia --cluster {cluster} mesh {' '.join(words)}: {said.strip().removeprefix('cilia: ')}")


class LocalMesh:
    """Running clusters of one underlay, in the order of their seats."""

    def __init__(self, clusters: Sequence[LocalCluster] = ()) -> None:
        self.clusters = list(clusters)

    @classmethod
    def up(
        cls,
        names: Sequence[str],
        *,
        nodes: int = 2,
        replicas: int = 1,
        secure: bool = True,
        agent_settings: Mapping[str, str] = NO_SETTINGS,
        service_settings: ServiceSettings = NO_SERVICE_SETTINGS,
        forks: bool = True,
        connected: bool = True,
    ) -> "LocalMesh":
        """Start clusters, each with its mesh service; what was begun is removed if that fails.

        Args:
            connected: Connect each with each. The others are those of :meth:`LocalCluster.up`.
        """
        mesh = cls()
        try:
            for name in names:
                cluster = LocalCluster.up(
                    name,
                    nodes=nodes,
                    replicas=replicas,
                    secure=secure,
                    agent_settings=agent_settings,
                    service_settings=service_settings,
                    can_mesh=True,
                    beside=mesh.clusters[0] if mesh.clusters else None,
                    forks=forks,
                )
                mesh.clusters.append(cluster)
                cluster.start_mesh()
            if connected:
                mesh.connect_all()
        except BaseException:
            mesh.down()
            raise
        return mesh

    def connect_all(self, *options: str) -> None:
        """Connect each cluster with each other one."""
        for one, other in combinations(self.clusters, 2):
            connect(one, other, *options)

    def down(self) -> None:
        """End all clusters and remove them."""
        while self.clusters:
            self.clusters.pop().down()


def run_mesh(cluster: LocalCluster, *words: str) -> str:
    """Run ``cilia mesh`` against a cluster, and return its output.

    Raises:
        MeshCommandFailed: Its exit code is not 0.
    """
    run = cilia("--cluster", cluster.layout.name, "mesh", *words)
    if run.returncode:
        raise MeshCommandFailed(cluster.layout.name, words, run.stderr)
    return run.stdout


def connect(one: LocalCluster, other: LocalCluster, *options: str) -> None:
    """Have two clusters follow each other, and wait until they do."""
    run_mesh(one, "connect", other.layout.name, "--wait", *options)


def disconnect(one: LocalCluster, other: LocalCluster, *, grace_seconds: float = 0) -> None:
    """Have two clusters forget each other, at once or after a while."""
    run_mesh(
        one, "disconnect", other.layout.name, *(("--grace", f"{grace_seconds:g}s") if grace_seconds else ("--now",))
    )


def join(cluster: LocalCluster, progress: Callable[[str], None]) -> None:
    """Connect a new cluster with all others of its underlay; it is removed if that fails."""
    try:
        cluster.start_mesh(progress)
        for neighbour in cluster.neighbours():
            neighbour.start_mesh()
            connect(cluster, neighbour)
            progress(f"connected with {neighbour.layout.name}")
    except BaseException:
        leave(cluster)
        cluster.down()
        raise


def leave(cluster: LocalCluster) -> list[str]:
    """Have the others of its underlay forget a cluster that ends; return why some haven't."""
    problems = []
    for neighbour in cluster.neighbours():
        if neighbour.state.mesh_commands.keys() & neighbour.state.processes.keys():
            try:
                disconnect(neighbour, cluster)
            except MeshCommandFailed as failure:
                problems.append(str(failure))
    return problems


def routing_of(cluster: LocalCluster) -> str:
    """Return the routing mode that a cluster's agents were started with."""
    command = cluster.process(f"agent/{cluster.state.nodes[0].name}").command
    return dict(pairwise(command)).get("--routing", "overlay")

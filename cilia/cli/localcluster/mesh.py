"""Connects local clusters on a shared underlay network into a mesh, by running ``cilia mesh``.

::

    first bridge   172.31.0.1 ---- veth ----- second bridge  172.31.1.1
      nodes 172.31.0.11, ...                    nodes 172.31.1.11, ...
      pods 10.244.0.0/16, id 1                  pods 10.245.0.0/16, id 2
"""

from collections.abc import Callable, Sequence
from itertools import pairwise

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.programs import run_cilia
from cilia.runtime.errors import Failure


class MeshCommandFailed(Failure):
    """A ``cilia mesh`` command failed."""

    def __init__(self, cluster: str, words: Sequence[str], said: str) -> None:
        super().__init__(f"cilia --cluster {cluster} mesh {' '.join(words)}: {said.strip().removeprefix('cilia: ')}")


def run_mesh(cluster: LocalCluster, *words: str) -> str:
    """Run ``cilia mesh`` against a cluster, and return its output.

    Raises:
        MeshCommandFailed: Its exit code is not 0.
    """
    run = run_cilia(cluster.layout.name, "mesh", *words)
    if run.returncode:
        raise MeshCommandFailed(cluster.layout.name, words, run.stderr)
    return run.stdout


def connect(one: LocalCluster, other: LocalCluster, *options: str) -> None:
    """Connect two clusters in both directions, and wait until they are synchronised."""
    run_mesh(one, "connect", other.layout.name, "--wait", *options)


def disconnect(one: LocalCluster, other: LocalCluster, *, grace_seconds: float = 0) -> None:
    """Disconnect two clusters, immediately or after a grace period."""
    run_mesh(
        one, "disconnect", other.layout.name, *(("--grace", f"{grace_seconds:g}s") if grace_seconds else ("--now",))
    )


def join(cluster: LocalCluster, progress: Callable[[str], None]) -> None:
    """Connect a new cluster to all others on its underlay. Remove the cluster if that fails."""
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
    """Disconnect a cluster from all others on its underlay. Return the messages of any failures."""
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

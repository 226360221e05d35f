"""Steps that start the cluster on an overloaded machine, and on one like Docker Desktop's."""

import os
from typing import Final

from tests.compose.cluster import COMPOSE, ComposeCluster

LOOPS_PER_CORE: Final = 4


def start_beside_busy_loops(cluster: ComposeCluster) -> None:
    """a cold start succeeds beside four busy loops per core, and no container restarts"""
    # Each loop is a container, so it weighs as much as one of Cilia's. Loops of one shell would
    # share a single weight, that of their cgroup or scheduler autogroup.
    loop = ("docker", "run", "--detach", "--network", "none", "busybox", "sh", "-c", "while :; do :; done")
    cluster.compose("down", "--volumes")
    loops = [cluster.engine.run(*loop).strip() for _ in range(LOOPS_PER_CORE * len(os.sched_getaffinity(0)))]
    try:
        cluster.up()
        assert set(loops) <= set(cluster.engine.run("docker", "ps", "--quiet", "--no-trunc").split())
    finally:
        cluster.engine.run("docker", "rm", "--force", *loops)
    assert not restarted_containers(cluster), restarted_containers(cluster)
    cluster.compose("down", "--volumes")


def restarted_containers(cluster: ComposeCluster) -> list[str]:
    """Return the names of the containers that Docker had to start again."""
    inspect = ("docker", "inspect", "--format", "{{if .RestartCount}}{{.Name}}{{end}}")
    return cluster.engine.run(*inspect, *cluster.compose("ps", "--all", "--quiet").split()).split()


def start_without_propagation(cluster: ComposeCluster) -> None:
    """Start the cluster with Docker Desktop's override, after making the engine's /run private."""
    cluster.engine.run("mount", "--make-rprivate", "/run")
    desktop = (*COMPOSE, "-f", "compose.yaml", "-f", "deploy/compose/desktop.yaml")
    cluster.engine.run(*desktop, "up", "--wait")
    cluster.engine.run(*desktop, "rm", "--force", "share-mounts")

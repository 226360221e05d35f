"""``cilia cluster up --mesh`` and ``down``, as people use them."""

import json
import os
from collections.abc import Iterator
from itertools import permutations

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.mesh import run_mesh
from cilia.cli.localcluster.pod import Pod
from laboratory.balancing.backends import Backends
from laboratory.balancing.clients import SILENCE_SECONDS, outcome
from laboratory.command_line import cilia
from laboratory.wait import block_until
from tests.cluster.mesh.traffic import ways
from tests.cluster.mesh.union import converge, imported
from tests.cluster.test_local_cluster import traces_of

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]


@pytest.fixture
def names() -> Iterator[list[str]]:
    chosen = [f"{name}-{os.getpid()}" for name in ("first", "second", "third")]
    yield chosen
    for name in chosen:
        cilia("cluster", "down", "--name", name)
    assert [traces_of(name) for name in chosen] == [{}, {}, {}]


@pytest.fixture
def backends() -> Iterator[Backends]:
    served = Backends()
    yield served
    served.close()


def up(backends: Backends, name: str, *options: str) -> Pod:
    """Start a cluster, and return a pod of it that answers."""
    run = cilia("cluster", "up", "--name", name, "--nodes", "1", *options, timeout_seconds=300)
    assert run.returncode == 0, run.stderr
    pod = LocalCluster.open(name).pod("node1", "shop", name, {"app": "web"})
    backends.serve(pod)
    return pod


def assert_meshed(*pods: Pod) -> None:
    converge([LocalCluster.open(pod.layout.name) for pod in pods])
    for source, target in permutations(pods, 2):
        for way in ways(source, target.addresses):
            block_until(lambda: outcome(*way, seconds=SILENCE_SECONDS) == target.name)  # noqa: B023


@pytest.mark.parametrize("options", [("--replicas", "2"), ("--insecure", "--routing", "native")], ids=["tls", "open"])
def test_local_dev_clusters_can_join_and_leave_running_cluster_mesh(
    names: list[str], backends: Backends, options: tuple[str, ...]
) -> None:
    first, second, third = names
    pods = [up(backends, first, *options)]
    assert not any("mesh" in process for process in LocalCluster.open(first).state.processes)
    other_mode = "overlay" if "native" in options else "native"
    refused = cilia("cluster", "up", "--name", second, "--mesh", first, "--routing", other_mode)
    assert (refused.returncode, traces_of(second)) == (2, {})
    pods += [up(backends, second, "--mesh", first), up(backends, third, "--mesh", second)]
    assert_meshed(*pods)
    listed = json.loads(cilia("cluster", "list", "--name", first, "-o", "json").stdout)
    assert {"process": "service/mesh-1", "state": "healthy"}.items() <= next(
        row for row in listed if "mesh" in row["process"]
    ).items()

    backends.stop(pods[0])
    down = cilia("cluster", "down", "--name", first)
    assert (down.returncode, traces_of(first)) == (0, {})
    assert_meshed(*pods[1:])
    for cluster in map(LocalCluster.open, (second, third)):
        assert not imported(cluster, first)
        assert first not in run_mesh(cluster, "status")
    assert_meshed(up(backends, first, "--mesh", third), *pods[1:])

"""Fixtures for the CNI plugin on a cluster node, and for containers' network namespaces."""

from collections.abc import Callable, Iterator

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from laboratory.runtimes.plugin import Plugin, cilia_cni
from laboratory.wait import block_until
from tests.cluster.cni.node import endpoints

NODE = "node1"


@pytest.fixture
def plugin(cluster: LocalCluster) -> Plugin:
    """Return the plugin on a node from which all pods of former tests have gone."""
    block_until(lambda: not endpoints(cluster, NODE))
    return cilia_cni(cluster.layout, NODE)


@pytest.fixture
def new_netns(cluster: LocalCluster) -> Iterator[Callable[[], str]]:
    """Make a network namespace and return its name."""
    made: list[str] = []

    def make() -> str:
        made.append(cluster.layout.pod_namespace("cni", f"c{len(made)}"))
        create_namespace(made[-1])
        return made[-1]

    yield make
    for name in made:
        delete_namespace(name)

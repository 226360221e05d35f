"""Fixtures for tests that run CLI commands against a real cluster."""

from pathlib import Path

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from tests.cluster.commands.shell import Shell


@pytest.fixture
def cilia(cluster: LocalCluster, tmp_path: Path) -> Shell:
    return Shell(cluster, tmp_path)


@pytest.fixture
def web(cluster: LocalCluster) -> Pod:
    return cluster.pod("node1", "shop", "web-1", {"app": "web"})


@pytest.fixture
def db(cluster: LocalCluster) -> Pod:
    return cluster.pod("node2", "shop", "db", {"app": "db"})

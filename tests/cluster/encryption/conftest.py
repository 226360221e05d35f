"""The shared cluster with or without encryption. A test may leave it in either state."""

import pytest

from laboratory.encryption import encrypt
from tests.cluster.encryption.nodes import print_logs


@pytest.fixture
def encrypted(cluster):
    encrypt(cluster, "enable")
    return cluster


@pytest.fixture
def unencrypted(cluster):
    encrypt(cluster, "disable")
    return cluster


@pytest.fixture
def cluster(cluster):
    yield cluster
    print_logs(cluster)

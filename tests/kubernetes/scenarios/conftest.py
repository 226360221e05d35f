"""The running cluster, and namespaces that end with their test."""

import os
import secrets
from collections.abc import Callable, Iterator

import pytest

from cilia.cli.localcluster.external_host import external_host_of
from cilia.cli.localcluster.machine import Machine
from laboratory.kubernetes.cluster import KubernetesCluster
from tests.kubernetes.scenarios.installation import Installation
from tests.kubernetes.scenarios.namespace import Namespace
from tests.kubernetes.scenarios.shop import Shop


@pytest.fixture(scope="session")
def cluster() -> KubernetesCluster:
    if not (name := os.environ.get("LABORATORY_CLUSTER")):
        pytest.skip("LABORATORY_CLUSTER names no cluster with Cilia; 'make kubernetes' starts one")
    return KubernetesCluster(name)


@pytest.fixture
def world(cluster: KubernetesCluster) -> Machine:
    return external_host_of(cluster.layout)


@pytest.fixture
def new_namespace(cluster: KubernetesCluster) -> Iterator[Callable[[], Namespace]]:
    names: list[str] = []

    def create() -> Namespace:
        names.append(f"test-{secrets.token_hex(3)}")
        cluster.kubectl("create", "namespace", names[-1])
        cluster.kubectl("wait", "--for=create", "serviceaccount/default", "-n", names[-1], "--timeout=120s")
        return Namespace(cluster, names[-1])

    yield create
    cluster.kubectl("delete", "namespace", *names, "--wait=false", "--ignore-not-found")


@pytest.fixture
def namespace(new_namespace: Callable[[], Namespace]) -> Namespace:
    return new_namespace()


@pytest.fixture
def report(capsys: pytest.CaptureFixture[str]) -> Callable[[str], None]:
    """Function that shows a measurement, which no test judges."""

    def show(line: str) -> None:
        with capsys.disabled():
            print(f"\n    {line}")

    return show


@pytest.fixture
def installation(cluster: KubernetesCluster) -> Iterator[Installation]:
    """Cilia's own pods, which have to be well again after the test."""
    installed = Installation(cluster)
    yield installed
    installed.settle()


@pytest.fixture
def shop(namespace: Namespace) -> Shop:
    return Shop(namespace)

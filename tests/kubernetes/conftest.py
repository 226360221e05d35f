"""Fixtures for real Kubernetes. They skip the test, with a reason, if Kubernetes is unavailable."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from laboratory.kubernetes.apiserver import ApiServer, start_apiserver
from laboratory.kubernetes.binaries import NoKubernetes, find_binaries


@pytest.fixture(scope="session", autouse=True)
def binaries() -> Path:
    try:
        return find_binaries()
    except NoKubernetes as reason:
        pytest.skip(str(reason))


@pytest.fixture(scope="module")
def apiserver(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    """API server without controllers and nodes, with an audit log; each module has a new one."""
    with start_apiserver(tmp_path_factory.mktemp("apiserver"), audit=True) as server:
        yield server

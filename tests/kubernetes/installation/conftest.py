"""Fixture that creates Cilia's namespace in each test module's API server."""

import pytest

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from laboratory.kubernetes.apiserver import ApiServer


@pytest.fixture(scope="module", autouse=True)
def namespace(apiserver: ApiServer) -> None:
    apiserver.kubectl("create", "namespace", NAMESPACE)

"""Our namespace in the API server of each module."""

import pytest

from cilia.commands.kubernetes.programs import NAMESPACE
from laboratory.kubernetes.apiserver import ApiServer


@pytest.fixture(scope="module", autouse=True)
def namespace(apiserver: ApiServer) -> None:
    apiserver.kubectl("create", "namespace", NAMESPACE)

from contextlib import ExitStack

import pytest

from tests.bpf.conftest import pins  # noqa: F401
from tests.proxy.supervisor.node import Node


@pytest.fixture
def node(tmp_path, pins):  # noqa: F811
    with ExitStack() as stack:
        yield Node(stack, tmp_path / "p", pins)

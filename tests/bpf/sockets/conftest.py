"""Fixtures that attach the socket load balancer to the root cgroup and clean up afterwards."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.bpf.sockets.node import Node


@pytest.fixture
def stack(pins: Path) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def node(stack: ExitStack, pins: Path) -> Node:
    return Node(stack, pins)

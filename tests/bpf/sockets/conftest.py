"""Nodes with hooks at the machine's root cgroup, which leave nothing behind."""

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

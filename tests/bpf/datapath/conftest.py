"""A loaded data plane for all tests of a module, and one that is as good as new for each."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.datapath.features import BPFFS, ensure_bpffs
from tests.bpf.datapath.rig import Node, node, populate, reset


@pytest.fixture(scope="module")
def loaded() -> Iterator[Node]:
    with node() as made:
        yield made


@pytest.fixture
def here(loaded: Node) -> Node:
    """Emptied: pods A and B are known and nobody is allowed anything."""
    reset(loaded)
    populate(loaded)
    return loaded


@pytest.fixture
def one_cpu() -> Iterator[None]:
    """Stay on one CPU: each has precedents and free slots of its own."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(before)})
    yield
    os.sched_setaffinity(0, before)


@pytest.fixture
def pins() -> Iterator[Path]:
    """An empty directory of the BPF file system."""
    ensure_bpffs()
    directory = BPFFS / f"cilia-test-{os.getpid()}"
    directory.mkdir()
    yield directory
    shutil.rmtree(directory)

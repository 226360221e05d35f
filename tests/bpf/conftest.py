"""Shared fixtures for the tests of the BPF programs.

A loaded data plane holds about 100 descriptors, so its fixture lasts for one package. With session
scope, a worker exceeds the usual limit of 1,024.
"""

import os
import secrets
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.kernel.datapath.features import BPFFS, ensure_bpffs


@pytest.fixture
def one_cpu() -> Iterator[None]:
    """Stay on one CPU: each has its own denial cache and free slots."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(before)})
    yield
    os.sched_setaffinity(0, before)


@pytest.fixture
def pins() -> Iterator[Path]:
    """A directory of its own on the BPF file system."""
    ensure_bpffs()
    directory = BPFFS / f"cilia-test-{os.getpid()}-{secrets.token_hex(4)}"
    directory.mkdir()
    yield directory
    shutil.rmtree(directory)

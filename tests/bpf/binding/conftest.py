"""Fixtures that compile BPF objects once for all tests of the libbpf binding."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.kernel.datapath.objects import LoadedObject, load
from tools.build import compile_bpf

HERE = Path(__file__).parent


@pytest.fixture(scope="session")
def fixture_object(tmp_path_factory: pytest.TempPathFactory) -> Path:
    target = tmp_path_factory.mktemp("objects") / "fixture.o"
    compile_bpf(HERE / "fixture.bpf.c", target)
    return target


@pytest.fixture(scope="session")
def refused_object(tmp_path_factory: pytest.TempPathFactory) -> Path:
    target = tmp_path_factory.mktemp("objects") / "refused.o"
    compile_bpf(HERE / "refused.bpf.c", target)
    return target


@pytest.fixture
def loaded(fixture_object: Path) -> Iterator[LoadedObject]:
    with load(fixture_object) as loaded:
        yield loaded

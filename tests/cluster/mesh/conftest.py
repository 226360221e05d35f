"""Fixtures that share one mesh per routing mode, and recreate it after a failed test."""

from collections.abc import Generator, Iterator
from contextlib import closing

import pytest

from tests.cluster.mesh.stage import MeshFixture

FAILED = pytest.StashKey[bool]()


class SharedMesh:
    """Stage that is made when it is asked for."""

    def __init__(self, routing: str) -> None:
        self._routing = routing
        self._stage: MeshFixture | None = None

    def get(self) -> MeshFixture:
        self._stage = self._stage or MeshFixture(self._routing)
        return self._stage

    def close(self) -> None:
        if stage := self._stage:
            self._stage = None
            stage.close()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    item.stash[FAILED] = report.failed
    return report


@pytest.fixture(scope="package", params=("overlay", "native"))
def shared_stage(request: pytest.FixtureRequest) -> Iterator[SharedMesh]:
    with closing(SharedMesh(request.param)) as shared:
        yield shared


@pytest.fixture
def stage(shared_stage: SharedMesh, request: pytest.FixtureRequest) -> Iterator[MeshFixture]:
    stage, is_fit = shared_stage.get(), False
    yield stage
    try:
        if request.node.stash[FAILED]:
            print(stage.complaints())
        else:
            stage.clear()
            is_fit = True
    finally:
        if not is_fit:
            shared_stage.close()

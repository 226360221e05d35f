"""The data plane, loaded once per worker and emptied before each test."""

from collections.abc import Iterator

import pytest

from laboratory.datapath.rig import Node, node, populate, reset


@pytest.fixture(scope="package")
def loaded() -> Iterator[Node]:
    with node() as made:
        yield made


@pytest.fixture
def here(loaded: Node) -> Node:
    """Emptied: pods A and B are known and nobody is allowed anything."""
    reset(loaded)
    populate(loaded)
    return loaded

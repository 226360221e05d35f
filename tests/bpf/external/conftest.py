"""Fixtures that share one node per routing mode and clear its flows for each test."""

from collections.abc import Iterator

import pytest

from laboratory.datapath.edge import Edge, wired
from laboratory.datapath.talk import TCPS, UDPS, Talk


@pytest.fixture(scope="package")
def edges() -> Iterator[dict[str, Edge]]:
    with wired(has_overlay=True) as overlay, wired(has_overlay=False) as native:
        yield {"overlay": overlay, "native": native}


@pytest.fixture(params=["overlay", "native"])
def edge(request: pytest.FixtureRequest, edges: dict[str, Edge]) -> Edge:
    edges[request.param].renew()
    return edges[request.param]


@pytest.fixture
def native(edges: dict[str, Edge]) -> Edge:
    edges["native"].renew()
    return edges["native"]


@pytest.fixture(params=[*TCPS, *UDPS], ids=str)
def talk(request: pytest.FixtureRequest) -> Talk:
    assert isinstance(request.param, Talk)
    return request.param

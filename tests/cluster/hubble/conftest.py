"""Fixtures that run the hubble component on a real cluster.

A module may set ``HUBBLE`` and ``AGENTS`` to dictionaries of flags and values. In a value,
``{room}`` is replaced with a directory.
"""

import os
from collections.abc import AsyncIterator, Iterator

import pytest

from laboratory.cluster import LocalCluster
from laboratory.hubble_client import HubbleClient, open_client
from tests.cluster.commands.conftest import cilia, db, web

__all__ = ["cilia", "db", "web"]


@pytest.fixture(scope="module")
def shared_cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    room = str(tmp_path_factory.mktemp("hubble"))
    hubble, agents = (
        {flag: value.replace("{room}", room) for flag, value in getattr(request.module, name, {}).items()}
        for name in ("HUBBLE", "AGENTS")
    )
    services = getattr(request.module, "SERVICE_SETTINGS", {})
    cluster = LocalCluster.up(
        f"hubble-{os.getpid()}",
        secure=True,
        hubble=hubble,
        agent_settings=agents,
        service_settings=services,
        forks=True,
    )
    try:
        yield cluster
    finally:
        cluster.down()


@pytest.fixture
async def hubble(cluster: LocalCluster) -> AsyncIterator[HubbleClient]:
    async with open_client(cluster.layout.hubble_api) as client:
        yield client

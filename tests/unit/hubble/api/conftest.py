"""Hubble's API on a socket, over nodes in memory."""

from collections.abc import AsyncIterator

import pytest

from cilia.flows.hubble.api import hubble_api
from cilia.flows.hubble.transport import GrpcServer, Services
from cilia.flows.relay.live import in_background
from laboratory.hubble_client import HubbleClient, open_client
from laboratory.wait import wait_until
from tests.unit.flows.relay.nodes import Nodes, running_nodes


@pytest.fixture
async def nodes() -> AsyncIterator[Nodes]:
    async with running_nodes(100) as running:
        yield running


@pytest.fixture
def api(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> Services:
    monkeypatch.setattr("cilia.flows.hubble.api.POLL_SECONDS", 0.01)
    return hubble_api(nodes.relay, "east", lambda: "" if nodes.bus.connected else "away", is_secure=True)


@pytest.fixture
async def target(api: Services, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[str]:
    path, server = tmp_path_factory.mktemp("api") / "sock", GrpcServer(api)
    async with in_background(server.serve_unix(path)):
        await wait_until(path.exists)
        yield f"unix:{path}"
        await wait_until(lambda: not server.calls)


@pytest.fixture
async def client(target: str) -> AsyncIterator[HubbleClient]:
    async with open_client(target) as opened:
        yield opened

"""Fixtures that run the real web server with a scripted flow relay and control plane."""

import asyncio
import socket
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import ClientSession

from cilia.client.session import Session
from cilia.flows.relay.live import in_background
from cilia.flows.relay.notifications import Item
from cilia.flows.relay.query import FlowQuery
from cilia.runtime.errors import Unavailable
from laboratory.wait import wait_until
from services.hubble.web.api import Api
from services.hubble.web.config import WebConfig
from services.hubble.web.feed import UpdateFeed
from services.hubble.web.overview import OverviewCache
from services.hubble.web.server import serve_page

TOKEN = "sixteen-characters"


class Sources:
    """Session and relay in one; a call without answers is served by nobody."""

    cluster = "test"
    agents = SimpleNamespace(nodes=lambda: range(30))

    def __init__(self) -> None:
        self.answers: dict[str, list[object]] = {}
        self.items = asyncio.Queue[Item | Exception]()
        self.queries: list[FlowQuery] = []
        self.open = 0

    call = Session.call

    async def request(self, service: str, call: str, *_: object, timeout: float) -> object:
        answer = (self.answers.get(call) or [Unavailable(service, "nobody serves it")]).pop(0)
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def flows(self, query: FlowQuery) -> AsyncGenerator[Item, None]:
        self.queries.append(query)
        self.open += 1
        try:
            while query.follow or not self.items.empty():
                if isinstance(item := await self.items.get(), Exception):
                    raise item
                yield item
        finally:
            self.open -= 1


@pytest.fixture
def sources() -> Sources:
    return Sources()


@pytest.fixture
def settings() -> dict[str, Any]:
    return {}


@pytest.fixture
async def port(sources: Any, settings: dict[str, Any], tmp_path: Path, unused_tcp_port: int) -> AsyncIterator[int]:
    def listens() -> bool:
        with socket.socket() as probe:
            return not probe.connect_ex(("127.0.0.1", unused_tcp_port))

    (file := tmp_path / "token").write_text(TOKEN)
    config = WebConfig(
        listen=f"127.0.0.1:{unused_tcp_port}", token_file=file, hosts=("Hubble.example",), viewers=2, **settings
    )
    async with in_background(serve_page(config, Api(UpdateFeed(sources, sources), OverviewCache(sources), ["cat"]))):
        await wait_until(listens)
        yield unused_tcp_port


@pytest.fixture
async def client(port: int) -> AsyncIterator[ClientSession]:
    async with ClientSession(f"http://127.0.0.1:{port}", headers={"Authorization": f"Bearer {TOKEN}"}) as session:
        yield session

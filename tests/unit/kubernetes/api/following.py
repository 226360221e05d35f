"""A reflector of namespaces that follows an API server, for tests of it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from msgspec import Raw

from cilia.contracts.workloads import Pairs
from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.wait import wait_until
from services.kubernetes.api.client import Client, connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import NAMESPACES
from services.kubernetes.workloads.pods import read_namespace
from tests.fakes.clock import end


@dataclass(frozen=True)
class Follower:
    """The reflector, and the keys that its subscriber was told of since the first list."""

    client: Client
    reflector: Reflector[Pairs]
    told: list[str]

    async def wait_equal(self, api: FakeApiServer) -> None:
        """Wait until it has what a fresh list would give."""
        listed = {key: tuple(sorted(each["metadata"]["labels"].items())) for key, each in api.all("Namespace").items()}
        await wait_until(lambda: self.reflector.objects == listed and not self.reflector.problem)


def read_labels(text: Raw) -> Pairs:
    return read_namespace(text).labels


@asynccontextmanager
async def follow(kubeconfig: Path, **settings: Any) -> AsyncIterator[Follower]:
    """Give a follower once it watches."""
    async with connect_api(ApiConfig(kubeconfig=str(kubeconfig), **settings)) as client:
        follower = Follower(client, Reflector(client, NAMESPACES, read_labels, metadata_only=True), [])
        running = asyncio.create_task(follower.reflector.run())
        try:
            await wait_until(lambda: not follower.reflector.problem)
            with follower.reflector.subscribe(follower.told.append):
                follower.told.clear()
                yield follower
        finally:
            await end(running)

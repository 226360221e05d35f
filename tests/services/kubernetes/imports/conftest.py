"""Fixture with real control-plane components, and a Kubernetes watcher that each test starts."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from cilia.contracts.services import BACKENDS, SERVICES
from cilia.table.subscriber import ALL, TableSubscriber
from laboratory.kubernetes.fake_api.server import FakeApiServer
from laboratory.programs.services import Harness
from tests.fakes.clock import end
from tests.services.kubernetes.imports.rig import Rig


@pytest.fixture
async def rig(stage: Harness, api: FakeApiServer) -> AsyncIterator[Rig]:
    rig = Rig(stage, api, TableSubscriber(stage.bus, SERVICES, ALL), TableSubscriber(stage.bus, BACKENDS, ALL))
    async with stage.inside("policy"), stage.inside("loadbalancer"):
        tasks = [asyncio.create_task(each.run()) for each in (rig.services, rig.backends)]
        try:
            yield rig
        finally:
            await end(*tasks)

"""Tests that socket hooks attach only once a Service exists, and that acknowledgements wait for
sockets.
"""

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from cilia.abi import maps
from cilia.contracts.ids import NodeName
from cilia.runtime.concurrency.notify import AsyncSignal, Broadcast, Signal
from laboratory.simulation.kernel.maps import MemoryObjects
from services.agent.base.config import Config
from services.agent.base.datapath.drift.subsystem import DriftChecks
from services.agent.core.endpoint.store import Endpoints
from services.agent.features.sockets.subsystem import SocketSubsystem
from tests.unit.agent.features.sockets.test_termination import ONE


class Agent:
    """The subsystem between a balancer, and a kernel that does nothing until it is ``free``."""

    def __init__(self) -> None:
        self.free = asyncio.Event()
        self.kernel = SimpleNamespace(
            drift_checks=DriftChecks(),
            objects=MemoryObjects().loaded,
            attach_socket_hooks=self._work,
            readers=SimpleNamespace(run=self._work),
        )
        self.balancer = SimpleNamespace(
            before_acknowledgement=AsyncSignal(),
            maps=SimpleNamespace(services=0, backends_ended=Signal()),
            reconciler=SimpleNamespace(written=Broadcast()),
        )
        self.subsystem = SocketSubsystem(
            Config(node=NodeName("here"), ipv4="192.0.2.1"),
            cast(Any, self.kernel),
            cast(Any, self.balancer),
            Endpoints(),
        )

    async def _work(self, *_: object) -> int:
        await self.free.wait()
        return 1

    async def acknowledges(self) -> bool:
        self.balancer.reconciler.written.notify()
        waiting = asyncio.create_task(self.balancer.before_acknowledgement.emit())
        for _ in range(20):
            await asyncio.sleep(0)
        return not waiting.cancel()


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    agent = Agent()
    loops = [asyncio.ensure_future(loop()) for loop in agent.subsystem.loops().values()]
    yield agent
    assert sum(loop.cancel() for loop in loops) == len(loops)
    await asyncio.wait(loops)


async def test_socket_lb_hooks_are_not_attached_without_services(agent: Agent) -> None:
    agent.free.set()
    assert await agent.acknowledges()
    assert not list(agent.subsystem.statuses())


async def test_service_acknowledgement_waits_for_socket_lb_attach_and_socket_termination(agent: Agent) -> None:
    agent.balancer.maps.services = 1
    agent.kernel.objects.map(maps.CONNECTED).update(ONE, 1)
    for gone in ([], [ONE]):
        agent.free.clear()
        agent.balancer.maps.backends_ended.emit(gone)
        assert not await agent.acknowledges()
        agent.free.set()
        assert await agent.acknowledges()
        assert [status.desired for status in agent.subsystem.statuses()] == [len(gone)]

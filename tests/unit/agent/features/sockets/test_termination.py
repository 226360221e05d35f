"""Tests when the agent destroys sockets of removed backends, and how backend removal waits for
that.
"""

import asyncio
import errno
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import pytest

from cilia.abi import maps
from cilia.abi.enums import BackendFlag
from cilia.abi.structs import Backend
from laboratory.simulation.kernel.maps import MemoryObjects
from laboratory.wait import wait_until, wait_while
from services.agent.base.address import parse_packed
from services.agent.features.sockets import termination as module
from services.agent.features.sockets.termination import SocketTerminator

ONE, TWO = (Backend(1, parse_packed(address), 8080, 6) for address in ("10.1.0.1", "10.1.0.2"))


class Node:
    """Maps in memory, and the backends of open sockets."""

    def __init__(self) -> None:
        self.objects = MemoryObjects().loaded
        self.connected, self.backends = self.objects.map(maps.CONNECTED), self.objects.map(maps.BACKENDS)
        self.sockets: list[Backend] = []
        self.error: OSError | None = None

    def connect(self, backend: Backend) -> None:
        self.connected.update(backend, 4)
        self.sockets.append(backend)

    async def destroy(self, gone: Mapping[Backend, int]) -> int:
        before = len(self.sockets)
        await asyncio.sleep(0)
        if self.error:
            raise self.error
        self.sockets = [each for each in self.sockets if gone.get(each) != 4]
        return before - len(self.sockets)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[SocketTerminator]:
        termination = SocketTerminator(self.objects, self.destroy)
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            tasks = [group.create_task(loop()) for loop in (termination.run, termination.recheck)]
            yield termination
            for task in tasks:
                task.cancel()


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(module, "LINGER_SECONDS", 0.01)
    monkeypatch.setattr(module, "RETRY_SECONDS", 0.01)
    return Node()


async def test_backend_removal_waits_for_socket_termination(node: Node) -> None:
    async with node.running() as termination:
        node.connect(ONE)
        node.connect(TWO)
        termination.queue_backends([ONE])
        await termination.wait_done()
        assert (node.sockets, termination.destroyed) == ([TWO], 1)
        await wait_until(lambda: node.connected.items() == [(TWO, 4)])


async def test_backend_without_connected_sockets_is_removed_immediately(node: Node) -> None:
    async with node.running() as termination:
        termination.queue_backends([ONE])
        assert not termination.pending
        node.connect(ONE)
        await wait_while(lambda: node.sockets)


async def test_readded_service_backend_keeps_its_connected_sockets(node: Node) -> None:
    async with node.running() as termination:
        node.connect(ONE)
        node.connect(TWO)
        termination.queue_backends([ONE, TWO])
        node.backends.update(ONE, BackendFlag.KEEPS_FLOWS)
        await wait_while(lambda: node.connected.lookup(TWO))
        assert (node.sockets, node.connected.lookup(ONE)) == ([ONE], 4)


async def test_restarted_agent_finishes_pending_socket_termination(node: Node) -> None:
    node.connect(ONE)
    node.connect(TWO)
    node.backends.update(TWO, BackendFlag.KEEPS_FLOWS)
    async with node.running() as termination:
        await termination.wait_done()
        assert node.sockets == [TWO]


async def test_unsupported_socket_destroy_is_reported_without_blocking_backend_removal(node: Node) -> None:
    node.connect(ONE)
    node.error = OSError(errno.EOPNOTSUPP, "Operation not supported")
    async with node.running() as termination:
        await termination.wait_done()
        assert termination.last_error.endswith("Operation not supported")
        node.error = None
        node.connect(TWO)
        termination.queue_backends([TWO])
        await wait_while(lambda: termination.last_error)


async def test_failed_socket_scan_is_retried_before_backend_removal_completes(node: Node) -> None:
    node.connect(ONE)
    node.error = OSError(errno.EMFILE, "Too many open files")
    async with node.running() as termination:
        await wait_until(lambda: termination.failures >= 2)
        assert (termination.pending, node.connected.lookup(ONE)) == (1, 4)
        node.error = None
        await termination.wait_done()
        assert (node.sockets, termination.last_error) == ([], "")
        await wait_while(node.connected.items)

"""Tests how the agent applies snapshots and deltas from NATS to its view of Services."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import Mock

from cilia.contracts.services import BACKENDS, SERVICES, SHARDS
from cilia.table.publisher import TablePublisher
from cilia.table.stream import TableStream
from laboratory.service_maps import service_view
from services.agent.core.balancer.directory import ServiceDirectory, ServiceView
from services.agent.core.balancer.update_queue import UpdateQueue
from tests.fakes.bus import Broker
from tests.fakes.clock import end, in_fake_time, now

VIEWS = {f"a/{each}": service_view(["10.1.0.1", "10.1.0.2"], f"a/{each}", id=each) for each in range(1, 100)}


class Tables:
    """Both publishers, and a directory that follows them."""

    def __init__(self) -> None:
        bus = Broker().bus()
        self.services = TablePublisher(bus, SERVICES, clock=now)
        self.backends = TablePublisher(bus, BACKENDS, clock=now)
        self.streams = TableStream(bus, SERVICES, SHARDS, clock=now), TableStream(bus, BACKENDS, SHARDS, clock=now)
        self.directory, self.notified = ServiceDirectory(), list[str]()
        self.directory.service_changed.subscribe(lambda name, *_: self.notified.append(name))

    def reset(self, views: dict[str, ServiceView], epoch: int) -> None:
        self.services.reset({name: view.service for name, view in views.items()}, 5, epoch)
        self.backends.reset({key: row for view in views.values() for key, row in view.backends.items()}, 5, epoch)

    async def sync(self) -> dict[str, ServiceView]:
        await asyncio.sleep(15)
        intake, (services, backends) = UpdateQueue(self.directory), self.streams
        for each in backends.take_changes():
            intake.put_backends(each, backends.decode)
        for change in services.take_changes():
            intake.put_services(change, services.decode)
        while intake.is_busy or self.directory.changed:
            intake.advance(3)
            self.directory.flush_changes(3)
        return dict(self.directory.views)


@asynccontextmanager
async def running() -> AsyncIterator[Tables]:
    tables = Tables()
    tables.reset(VIEWS, 1)
    tasks = [asyncio.ensure_future(each.run()) for each in tables.streams]
    for publisher in (tables.services, tables.backends):
        publisher.lead()
        tasks += [asyncio.ensure_future(loop()) for loop in publisher.loops().values()]
    yield tables
    await end(*tasks)


@in_fake_time
async def test_second_service_snapshot_changes_only_the_services_that_differ() -> None:
    async with running() as tables:
        assert await tables.sync() == VIEWS
        restored = VIEWS | {"a/1": service_view(["10.1.0.3"], "a/1")}
        del restored["a/2"]
        tables.notified.clear()
        tables.reset(restored, 2)
        assert await tables.sync() == restored
        assert sorted(tables.notified) == ["a/1", "a/2"]
        assert sorted(tables.directory.names()) == sorted(restored)


@in_fake_time
async def test_service_delta_is_applied_after_pending_snapshot() -> None:
    async with running() as tables:
        await tables.streams[1].wait_complete()
        moved = service_view(["10.1.0.3"], "a/1")
        tables.backends.commit(6, moved.backends, tuple(VIEWS["a/1"].backends))
        assert await tables.sync() == VIEWS | {"a/1": moved}


def test_snapshot_joins_backends_that_are_scattered_over_blocks() -> None:
    directory = ServiceDirectory()
    directory.feed_services({name: view.service for name, view in VIEWS.items()}, ())
    intake, blocks = UpdateQueue(directory), zip(*(view.backends.items() for view in VIEWS.values()), strict=True)
    intake.put_backends(Mock(upserts={}, removes=frozenset()), lambda _: blocks)
    while intake.is_busy:
        intake.advance(3)
    directory.flush_changes(len(VIEWS))
    assert dict(directory.views) == VIEWS

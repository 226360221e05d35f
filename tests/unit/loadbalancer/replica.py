"""A replica of the loadbalancer over a fake etcd and a fake bus."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from cilia.contracts.loadbalancer import ApplyServices, ServicesChanged
from cilia.contracts.services import Service
from cilia.store.replica.mirror import Mirror
from laboratory.balancing.manifests import Manifest
from services.loadbalancer.__main__ import open_features
from services.loadbalancer.changes.store import Store
from services.loadbalancer.config import Config
from services.loadbalancer.informer import Informer
from services.loadbalancer.maintenance import Maintenance
from services.loadbalancer.requests import Requests
from services.loadbalancer.waiter import Waiter
from tests.fakes.bus import Broker
from tests.fakes.clock import end, now
from tests.fakes.etcd import FakeEtcd
from tests.unit.loadbalancer.world import KEYS, World, text_of


class Replica:
    """The parts of one replica, which acts as if it were elected."""

    def __init__(self, etcd: FakeEtcd) -> None:
        self.etcd, self.bus, config = etcd, Broker().bus(), Config(cluster="test")
        self.informer = Informer(self.bus, etcd, KEYS, Mirror(etcd, KEYS, "loadbalancer", clock=now))
        store = Store(self.informer)
        _, self.gateways, _ = features = open_features(config, self.informer, store)
        self.waiter = Waiter(self.informer, features)
        self.requests = Requests(config, self.informer, store)
        loops = self.informer.run, self.waiter.run, Maintenance(config, self.informer, store).run
        self.tasks = [asyncio.create_task(loop()) for loop in loops]

    async def apply(self, *documents: Manifest, **fields: Any) -> ServicesChanged:
        return await self.requests.apply(ApplyServices(text_of(*documents), **fields))

    async def rows(self) -> dict[str, Service]:
        await self.informer.catch_up()
        shards = self.informer.publishers[0].changelog.rows.values()
        return {name.removeprefix("shop/"): row for shard in shards for name, row in shard.items()}


@asynccontextmanager
async def running(etcd: FakeEtcd | None = None) -> AsyncIterator[Replica]:
    """Run a replica; a new etcd has the nodes of a :class:`World`, and the pod p2."""
    if etcd is None:
        etcd, world = FakeEtcd(), World()
        world.pod(2)
        await etcd.put_many((key, record.value) for key, record in world.records.items())
    replica = Replica(etcd)
    try:
        await replica.informer.ready.wait()
        yield replica
    finally:
        await end(*replica.tasks)

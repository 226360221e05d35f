"""One ipam leader and its agents, on a fake etcd and a fake bus."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import msgspec

from cilia.bus.rpc.calls import serve
from cilia.contracts.encryption import ChangeEncryption, EncryptionStatus, Phase
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import RegisterNode
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.tables import Pool
from cilia.store.kvstore import Changes
from cilia.store.replica.informer import apply_events
from cilia.store.replica.leadership import leader_fence
from cilia.store.replica.unreadable import Unreadable
from services.ipam.cache import IpamCache
from services.ipam.encryption.leader import EncryptionLeader
from services.ipam.encryption.recovery import Recovery
from services.ipam.encryption.requests import EncryptionRequests
from services.ipam.encryption.settings import Settings
from services.ipam.encryption.store import PlanStore
from services.ipam.grants import BlockAllocator
from services.ipam.removal import NodeRemover
from services.ipam.requests import Requests
from tests.fakes.bus import Broker
from tests.fakes.clock import end, settle
from tests.fakes.encrypting_agent import EncryptingAgent
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")


class Rig:
    def __init__(self) -> None:
        self.etcd, self.broker, self.cache = FakeEtcd(), Broker(), IpamCache(KEYS)
        self.etcd.set(KEYS.pool("default"), msgspec.json.encode(Pool("10.244.0.0/16", 26)))
        self.etcd.set(KEYS.leader("ipam"), b"a")
        grants, store = BlockAllocator(self.etcd, KEYS, self.cache, Random(1)), PlanStore(self.etcd, KEYS)
        self.has_saved_state = False
        recovery = Recovery(self.broker.bus(), store, self.cache, Settings(), lambda: self.has_saved_state)
        self.ipam = Requests(grants, NodeRemover(self.etcd, KEYS, self.cache, Random(1)), 30.0, recovery)
        self.requests = EncryptionRequests(store, grants, Settings(), recovery)
        bus, fence = self.broker.bus(), leader_fence(KEYS, "ipam", "a")
        self.leader = EncryptionLeader(
            bus=bus, store=store, cache=self.cache, settings=Settings(), leader_fence=fence, recovery=recovery
        )
        loops = (self._inform(), self.leader.run(), serve(bus, "ipam", self.requests.calls))
        self.tasks = [asyncio.create_task(loop) for loop in loops]

    async def agent(self, number: int, *, ipv4: str = "") -> EncryptingAgent:
        request = RegisterNode(NodeName(f"n{number}"), ipv4 or f"192.0.2.{number}")
        agent = EncryptingAgent(self.broker.bus(), await self.ipam.register(request))
        self.tasks.append(asyncio.create_task(agent.run()))
        await settle()
        return agent

    async def change(self, phase: Phase | None = None, *, rotate: bool = False, skip: str = "") -> EncryptionStatus:
        await self.requests.change(ChangeEncryption(phase, rotate, tuple(skip.split())))
        return await self.later()

    async def configure(self, settings: Settings) -> EncryptionStatus:
        self.leader.settings = settings
        self.cache.encryption.changed.set()
        return await self.later()

    async def later(self) -> EncryptionStatus:
        await asyncio.sleep(30)
        assert not [task for task in self.tasks if task.done()]
        return await self.leader.status(Empty())

    async def _inform(self) -> None:
        async for batch in self.etcd.watch(KEYS.root, 1):
            apply_events(self.cache, Changes(previous=0, revision=batch.revision, events=batch.events), Unreadable())


@asynccontextmanager
async def running() -> AsyncIterator[Rig]:
    rig = Rig()
    try:
        await settle()
        yield rig
    finally:
        await end(*rig.tasks)

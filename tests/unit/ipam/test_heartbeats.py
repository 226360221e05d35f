"""Tests when node heartbeats cause etcd writes, with a fake bus, etcd and clock."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from random import Random
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from cilia.bus.rpc.calls import serve_node
from cilia.contracts.agent import AGENT_STATUS, AgentStatus
from cilia.contracts.ids import Incarnation, NodeName
from cilia.contracts.ipam import Heartbeat, RegisterNode
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.tables import Pool, Staleness
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import Reset, replicate
from cilia.store.replica.informer import apply_events
from cilia.store.replica.leadership import leader_fence
from cilia.store.replica.unreadable import Unreadable
from services.ipam.cache import IpamCache
from services.ipam.grants import BlockAllocator
from services.ipam.heartbeats import Heartbeats
from services.ipam.removal import NodeRemover
from tests.fakes.bus import Broker, FakeBus
from tests.fakes.clock import end, in_fake_time, now, settle
from tests.fakes.etcd import FakeEtcd
from tests.fakes.probes import probing_agent

KEYS = Keys("test")
STALE, DEAD, HOUR = 30.0, 7200.0, 3600.0
SHORT_DEAD = 600.0
"""The dead-node timeout of the tests that wait for a multiple of it."""
N1, N2, N3 = (NodeName(f"n{number}") for number in (1, 2, 3))


class Cluster:
    """An etcd, a bus, and agents that send heartbeats unless they are told not to."""

    def __init__(self, dead_seconds: float = DEAD) -> None:
        self.dead_seconds = dead_seconds
        self.broker, self.etcd = Broker(), FakeEtcd(now)
        self.etcd.set(KEYS.pool("default"), msgspec.json.encode(Pool("10.244.0.0/16", 26)))
        self.lead("a")
        self.silent: set[NodeName] = set()
        self.replying: set[NodeName] = set()
        """The silent nodes whose kernels still answer probes."""
        self.refused: list[NodeName] = []
        self.members: dict[NodeName, Incarnation] = {}

    def lead(self, replica: str) -> None:
        self.etcd.set(KEYS.leader("ipam"), replica.encode())

    async def register(self, *names: NodeName, in_kubernetes: bool = False) -> None:
        cache = IpamCache(KEYS)
        apply_events(cache, Reset(self.etcd.revision, tuple(self.etcd.records.values())), Unreadable())
        for at, name in enumerate(names):
            entered = await BlockAllocator(self.etcd, KEYS, cache, Random(1)).register(
                RegisterNode(name, f"192.0.2.{at}", in_kubernetes=name if in_kubernetes else "")
            )
            self.members[name] = entered.incarnation
            self.etcd.set(KEYS.endpoint(name, 1), b"{}")  # type: ignore[arg-type]

    async def beat(self, name: NodeName, seconds: float = 2.0) -> None:
        bus, message = self.broker.bus(), Heartbeat(name, self.members[name])
        await bus.request(bus.subjects.request("ipam", "heartbeat"), message, Empty, timeout=seconds)

    async def probe_results(self, name: NodeName) -> None:
        async def status(_: Empty) -> AgentStatus:
            return probing_agent(name, unreachable=self.silent - self.replying, impaired=self.replying)

        await serve_node(self.broker.bus(), name, AGENT_STATUS.handled_by(status))

    async def agent(self, name: NodeName) -> None:
        while True:
            await asyncio.sleep(STALE / 3)
            if name in self.silent:
                continue
            try:
                await self.beat(name)
            except Unavailable:
                pass
            except Refused:
                self.refused.append(name)

    def truth(self) -> dict[str, bytes]:
        """Return all that verdicts and routes follow from."""
        prefixes = (KEYS.nodes, KEYS.blocks, KEYS.endpoints)
        return {key: self.etcd.value(key) or b"" for prefix in prefixes for key in self.etcd.keys(prefix)}

    def stale(self) -> set[str]:
        return {key.removeprefix(KEYS.stale) for key in self.etcd.keys(KEYS.stale)}


class Leader:
    """The elected replica."""

    def __init__(self, cluster: Cluster, replica: str = "a") -> None:
        self.bus: FakeBus = cluster.broker.bus()
        self.cache = IpamCache(KEYS)
        self._etcd = cluster.etcd
        self.heartbeats = Heartbeats(
            bus=self.bus,
            etcd=cluster.etcd,
            keys=KEYS,
            cache=self.cache,
            removal=NodeRemover(cluster.etcd, KEYS, self.cache, Random(1)),
            leader_fence=leader_fence(KEYS, "ipam", replica),
            stale_seconds=STALE,
            dead_seconds=cluster.dead_seconds,
            clock=now,
            wall_ns=lambda: int(now() * 1e9),
        )

    async def follow(self) -> None:
        async for step in replicate(self._etcd, KEYS.root, self.cache.prefixes):
            apply_events(self.cache, step, Unreadable())


@asynccontextmanager
async def running(cluster: Cluster, *loops: Callable[[], Coroutine[Any, Any, None]]) -> AsyncIterator[None]:
    agents = *map(cluster.agent, cluster.members), *map(cluster.probe_results, cluster.members)
    tasks = [asyncio.create_task(each) for each in (*(loop() for loop in loops), *agents)]
    await settle()
    try:
        yield
    finally:
        await end(*tasks)


@asynccontextmanager
async def led(
    cluster: Cluster, names: Iterable[NodeName] = (N1, N2, N3), *, in_kubernetes: bool = False
) -> AsyncIterator[Leader]:
    await cluster.register(*names, in_kubernetes=in_kubernetes)
    leader = Leader(cluster)
    async with running(cluster, leader.follow, leader.heartbeats.run):
        yield leader


@in_fake_time
async def test_node_heartbeats_cause_no_etcd_writes() -> None:
    cluster = Cluster()
    async with led(cluster):
        revision, transactions = cluster.etcd.revision, cluster.etcd.transactions
        await asyncio.sleep(HOUR)
        assert (cluster.etcd.revision, cluster.etcd.transactions) == (revision, transactions)


@in_fake_time
async def test_hour_long_agent_outage_only_marks_node_stale_temporarily() -> None:
    cluster = Cluster()
    async with led(cluster) as leader:
        before = cluster.truth()
        cluster.silent = {N1}
        await asyncio.sleep(HOUR)
        assert (cluster.truth(), cluster.stale()) == (before, {N1})
        mark = msgspec.json.decode(cluster.etcd.value(KEYS.stale_node(N1)) or b"", type=Staleness)
        assert (0 <= mark.since_ns < STALE * 1e9, mark.dead_after_seconds) == (True, DEAD)
        revision = cluster.etcd.revision
        cluster.silent = set()
        await asyncio.sleep(STALE)
        assert (cluster.truth(), cluster.stale(), cluster.refused) == (before, set(), [])
        assert cluster.etcd.revision == revision + 1
        counters = leader.heartbeats.counters
        assert (counters.fell_silent, counters.returned, counters.declared_dead) == (1, 1, 0)


@in_fake_time
async def test_node_is_removed_after_missing_heartbeats_for_dead_node_timeout() -> None:
    cluster = Cluster()
    async with led(cluster) as leader:
        others = {key: value for key, value in cluster.truth().items() if "n1" not in key and b'"n1"' not in value}
        cluster.silent = {N1}
        await asyncio.sleep(DEAD + 60)
        assert (cluster.truth(), cluster.stale()) == (others, set())
        assert leader.heartbeats.counters.declared_dead == 1
        cluster.silent = set()
        await asyncio.sleep(STALE)
        assert cluster.refused
        assert cluster.truth() == others


@in_fake_time
async def test_silent_node_stays_for_as_long_as_other_nodes_reach_it() -> None:
    cluster = Cluster(SHORT_DEAD)
    async with led(cluster):
        before = cluster.truth()
        cluster.silent, cluster.replying = {N1}, {N1}
        await asyncio.sleep(3 * SHORT_DEAD)
        assert (cluster.truth(), cluster.stale()) == (before, {N1})
        cluster.replying = set()
        await asyncio.sleep(STALE)
        assert KEYS.node(N1) not in cluster.truth()


@in_fake_time
async def test_unreachable_kubernetes_node_stays_as_long_as_its_node_object() -> None:
    cluster = Cluster(SHORT_DEAD)
    async with led(cluster, in_kubernetes=True):
        before, cluster.silent = cluster.truth(), {N1}
        await asyncio.sleep(3 * SHORT_DEAD)
        assert (cluster.truth(), cluster.stale()) == (before, {N1})


@pytest.mark.parametrize("absent", ["bus", "etcd", "ipam", "ipam and etcd", "all"])
def test_long_control_plane_outage_removes_no_node(absent: str) -> None:
    @in_fake_time
    async def run() -> None:
        cluster = Cluster(SHORT_DEAD)
        async with led(cluster) as leader:
            await asyncio.sleep(SHORT_DEAD / 2)
            before = cluster.truth()
            leads = "ipam" not in absent and absent != "all"
        if absent in ("bus", "all"):
            cluster.broker.loses = lambda _: True
            leader.bus.disconnect()
        cluster.etcd.away = "etcd" in absent or absent == "all"
        async with running(
            cluster, *((leader.follow, leader.heartbeats.run) if leads and not cluster.etcd.away else ())
        ):
            await asyncio.sleep(3 * SHORT_DEAD)
        assert cluster.truth() == before
        cluster.etcd.away, cluster.broker.loses = False, lambda _: False
        leader.bus.reconnect()
        async with running(cluster, leader.follow, leader.heartbeats.run):
            await asyncio.sleep(SHORT_DEAD)
            assert (cluster.truth(), cluster.stale(), cluster.refused) == (before, set(), [])

    run()


@in_fake_time
async def test_silent_node_is_marked_stale_after_etcd_outage_ends() -> None:
    cluster = Cluster()
    async with led(cluster):
        before = cluster.truth()
        cluster.silent, cluster.etcd.away = {N1}, True
        await asyncio.sleep(HOUR)
        cluster.etcd.away = False
        assert (cluster.truth(), cluster.stale()) == (before, set())
        await asyncio.sleep(10)
        assert (cluster.truth(), cluster.stale()) == (before, {N1})


@in_fake_time
async def test_deposed_ipam_leader_cannot_remove_nodes_or_mark_them_stale() -> None:
    cluster = Cluster(SHORT_DEAD)
    async with led(cluster):
        cluster.lead("b")
        before, cluster.silent = cluster.truth(), {N1}
        await asyncio.sleep(2 * SHORT_DEAD)
        assert (cluster.truth(), cluster.stale()) == (before, set())


@in_fake_time
async def test_node_registration_missing_from_cache_is_looked_up_in_etcd() -> None:
    cluster = Cluster()
    await cluster.register(N1)
    leader = Leader(cluster)
    async with running(cluster, leader.heartbeats.run):
        await cluster.beat(N1)
        cluster.members[N1] = Incarnation(1)
        with pytest.raises(Refused, match="register again"):
            await cluster.beat(N1)


@in_fake_time
async def test_heartbeat_from_old_node_registration_is_rejected() -> None:
    cluster = Cluster()
    async with led(cluster, (N1,)) as leader:
        former = cluster.members[N1]
        await cluster.beat(N1)
        await NodeRemover(cluster.etcd, KEYS, leader.cache, Random(1)).remove(N1)
        await cluster.register(N1)
        await cluster.beat(N1)
        cluster.members[N1] = former
        with pytest.raises(Refused, match="register again"):
            await cluster.beat(N1)


@in_fake_time
async def test_heartbeats_cause_no_etcd_read_per_node_at_a_new_leader_or_after_a_restore() -> None:
    cluster = Cluster()
    async with led(cluster):
        cluster.etcd.get = Mock(wraps=cluster.etcd.get)
        await cluster.beat(N1)
        cluster.etcd.begin_history(1)
        with pytest.raises(Refused):
            await cluster.beat(N2)
        cluster.etcd.get.assert_not_called()

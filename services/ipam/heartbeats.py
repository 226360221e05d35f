"""Receives the agents' heartbeats on the leader, and tracks them in memory.

etcd is written only when a node's heartbeats stop or resume.
"""

import asyncio
import logging
import random
import time
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, assert_never

import msgspec
from msgspec import Raw

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls, serve_alone
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.agent import AGENT_STATUS, AgentStatus
from cilia.contracts.builds import Build, BuildGroup, group_by_build
from cilia.contracts.ids import Incarnation, NodeName, history_of
from cilia.contracts.ipam import IPAM_HEARTBEAT, Heartbeat
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.node_health import find_unreachable
from cilia.contracts.summaries import IPAM_SUMMARIES, MAX_SUMMARY_BYTES, ListSummaries, SummarizedCall, SummaryPage
from cilia.contracts.tables import Staleness
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.errors import NotRegistered, Refused, Unavailable
from cilia.store.kvstore import Compare, Etcd, Txn, absent, delete, present, put, unchanged
from services.ipam.cache import IpamCache
from services.ipam.liveness import ClearStale, Liveness, MarkStale, RemoveDead
from services.ipam.removal import NodeRemover

log = logging.getLogger(__name__)

CONCURRENCY: Final = 4096
"""Maximum number of concurrent heartbeats. After a bus outage, all agents send one at once."""
MARKS_PER_BATCH: Final = 128
"""Number of stale marks that are written or deleted per batch. Thousands would block the loop."""
OVERDUE_FRACTION: Final = 0.4
"""Share of ``stale_seconds`` after which a heartbeat is overdue. Agents send one every third."""
WITNESSES: Final = 5
"""Number of agents whose probes decide whether a silent node is also unreachable."""
WITNESS_SECONDS: Final = 1.0
PAGE_BYTES: Final = 512 << 10
"""Half of the default ``max_payload`` of NATS."""


# Caches the status summaries in agents' heartbeats, so that clients need not query every node.
#
# The summaries are kept only in the leader's memory, and are dropped when the leader changes.


class Summaries:
    """The latest summaries of each node. Times are seconds of a monotonic clock."""

    def __init__(self, stale_seconds: float, now: float) -> None:
        self._overdue_seconds = stale_seconds * OVERDUE_FRACTION
        self._started = now
        self._received: dict[NodeName, float] = {}
        self._by_call = {call: dict[NodeName, Raw]() for call in SummarizedCall}

    def store(self, node: NodeName, summaries: Mapping[str, Raw], now: float) -> None:
        """Replace a node's summaries with those of a heartbeat."""
        self._received[node] = now
        for call, kept in self._by_call.items():
            if call in summaries and len(summaries[call]) <= MAX_SUMMARY_BYTES:
                kept[node] = summaries[call].copy()  # the original keeps the whole message alive
            else:
                kept.pop(node, None)

    def forget(self, node: NodeName) -> None:
        """Drop the state of a removed node."""
        self._received.pop(node, None)
        for kept in self._by_call.values():
            kept.pop(node, None)

    def page(
        self, request: ListSummaries, *, nodes: Iterable[NodeName], stale: Container[NodeName], now: float
    ) -> SummaryPage:
        """Return one page. A stale node is overdue until this leader gets a heartbeat from it."""
        kept, size = self._by_call[request.call], 0
        found, overdue = dict[NodeName, Raw](), list[NodeName]()
        for node in sorted(node for node in nodes if node > request.after):
            is_late = now - self._received.get(node, self._started) > self._overdue_seconds
            if is_late or (node in stale and node not in self._received):
                overdue.append(node)
            elif node in kept:
                found[node] = kept[node]
                size += len(kept[node])
            size += len(node)
            if size >= PAGE_BYTES:
                return SummaryPage(found, tuple(overdue), node)
        return SummaryPage(found, tuple(overdue))


@dataclass(slots=True)
class LivenessCounters:
    """Counts the nodes that became stale, recovered, or were removed."""

    fell_silent: int = counter("nodes that became stale because their heartbeats stopped")
    returned: int = counter("stale nodes that resumed sending heartbeats")
    declared_dead: int = counter("unreachable nodes removed after dead_seconds without a heartbeat")


@dataclass(slots=True)
class Heartbeats:
    """Receives heartbeats and acts on missed ones. Only the leader runs it.

    Attributes:
        leader_fence: The etcd condition that this replica is still the leader.
        stale_seconds, dead_seconds: See :class:`Liveness`.
    """

    bus: Bus
    etcd: Etcd
    keys: Keys
    cache: IpamCache
    removal: NodeRemover
    leader_fence: Compare
    stale_seconds: float
    dead_seconds: float
    clock: Callable[[], float] = time.monotonic
    wall_ns: Callable[[], int] = time.time_ns
    counters: LivenessCounters = field(default_factory=LivenessCounters)
    _liveness: Liveness = field(init=False)
    _summaries: Summaries = field(init=False)
    _members: dict[NodeName, Incarnation] = field(default_factory=dict)
    _builds: dict[NodeName, Build] = field(default_factory=dict)
    _missing: set[NodeName] = field(default_factory=set)

    async def run(self) -> None:
        """Reset all timers, and then receive and monitor heartbeats until cancelled.

        Two overlapping leaders are harmless, because every write checks ``leader_fence``.
        """
        self._liveness = Liveness(self.stale_seconds, self.dead_seconds)
        self._summaries = Summaries(self.stale_seconds, self.clock())
        self._members, self._builds = {}, {}
        with suppress(Unavailable):  # without this list, each node's first heartbeat reads etcd
            self._members = await self._read_members()
        async with asyncio.TaskGroup() as group:
            calls: Calls = {
                **IPAM_HEARTBEAT.handled_by(self.receive),
                **IPAM_SUMMARIES.handled_by(self._list_summaries),
            }
            group.create_task(serve_alone(self.bus, "ipam", calls, concurrency=CONCURRENCY))
            group.create_task(self._watch())

    async def receive(self, request: Heartbeat) -> Empty:
        """Record a heartbeat.

        Raises:
            NotRegistered: The node was removed after it registered.
        """
        name = request.node
        if history_of(request.incarnation) < self.etcd.history:
            raise NotRegistered(name, request.incarnation)
        if name not in self.cache.nodes or self._members.get(name) != request.incarnation:
            await self._verify_registration(name, request.incarnation)
        self._liveness.record_heartbeat(name)
        self._builds[name] = request.build
        self._summaries.store(name, request.summaries, self.clock())
        return Empty()

    async def _list_summaries(self, request: ListSummaries) -> SummaryPage:
        return self._summaries.page(request, nodes=self.cache.agents, stale=self.cache.stale, now=self.clock())

    def agent_builds(self) -> tuple[BuildGroup, ...]:
        """Group the registered nodes by the build in their latest heartbeat."""
        return group_by_build({name: self._builds.get(name, Build()) for name in sorted(self.cache.agents)})

    async def _read_members(self) -> dict[NodeName, Incarnation]:
        """Read all registrations at once. Thousands of reads would delay the lease's renewal."""
        records, _ = await self.etcd.range(prefix := self.keys.nodes, keys_only=True)
        return {NodeName(each.key.removeprefix(prefix)): Incarnation(each.create_revision) for each in records}

    async def _verify_registration(self, name: NodeName, incarnation: Incarnation) -> None:
        """Check a registration in etcd, because the cache may not have it yet."""
        found = await self.etcd.get(self.keys.node(name))
        if found is None or found.create_revision != incarnation:
            raise NotRegistered(name, incarnation)
        self._members[name] = incarnation

    async def _watch(self) -> None:
        before = self.clock()
        while True:
            await asyncio.sleep(self._liveness.sweep_seconds)
            responses = await self._is_bus_reachable()
            now = self.clock()
            stale = self.cache.stale.keys()
            steps = self._liveness.sweep(sorted(self.cache.agents), stale, now - before, bus_answers=responses)
            before = now
            self._forget_removed()
            marks = [step for step in steps if not isinstance(step, RemoveDead)]
            try:
                for first in range(0, len(marks), MARKS_PER_BATCH):
                    await self._write_marks(marks[first : first + MARKS_PER_BATCH])
                overdue = [step for step in steps if isinstance(step, RemoveDead) and self._may_expire(step.node)]
                unreachable = await self._find_unreachable() if overdue else ()
                for step in (step for step in overdue if step.node in unreachable):
                    await self._declare_dead(step)
            except (Unavailable, Refused) as error:  # the next sweep repeats these steps
                log.warning("failed to record which nodes have stopped sending heartbeats, will retry: %s", error)

    def _forget_removed(self) -> None:
        """Drop nodes that are missing in two sweeps in a row. A new node can be missing in one."""
        missing = self._members.keys() - self.cache.nodes.keys()
        for name in missing & self._missing:
            del self._members[name]
            self._builds.pop(name, None)
            self._summaries.forget(name)
        self._missing = missing - self._missing

    async def _is_bus_reachable(self) -> bool:
        try:
            await self.bus.flush(timeout=self._liveness.sweep_seconds)
        except Unavailable:
            return False
        return True

    async def _write_marks(self, steps: Sequence[MarkStale | ClearStale]) -> None:
        """Write and delete stale marks concurrently, so that they are batched in few
        transactions.
        """
        outcomes = await asyncio.gather(*(self.etcd.txn(self._write_stale_mark(step)) for step in steps))
        for step in (step for step, outcome in zip(steps, outcomes, strict=True) if outcome.succeeded):
            match step:
                case MarkStale(node, seconds):
                    self.counters.fell_silent += 1
                    log.warning(
                        "node %s is stale: no heartbeat for %.0f s; keeping its blocks and endpoints", node, seconds
                    )
                case ClearStale(node):
                    self.counters.returned += 1
                    log.warning("node %s is sending heartbeats again", node)

    def _write_stale_mark(self, step: MarkStale | ClearStale) -> Txn:
        key = self.keys.stale_node(step.node)
        match step:
            case MarkStale(node, seconds):
                since_ns = self.wall_ns() - int(seconds * 1e9)
                dead_seconds = self.dead_seconds if self._may_expire(node) else 0.0
                mark = put(key, msgspec.json.encode(Staleness(since_ns, dead_seconds)))
                return Txn((self.leader_fence, present(self.keys.node(node)), absent(key)), (mark,))
            case ClearStale():
                return Txn((self.leader_fence, present(key)), (delete(key),))
            case _:
                assert_never(step)

    def _may_expire(self, node: NodeName) -> bool:
        """Return False for a Kubernetes node, which stays until its Node is deleted."""
        return node in self.cache.nodes and not self.cache.nodes[node].in_kubernetes

    async def _find_unreachable(self) -> set[NodeName]:
        live = sorted(self.cache.agents - self.cache.stale.keys())
        chosen = random.sample(live, min(len(live), WITNESSES))
        outcomes = await Fanout(self.bus, AGENT_STATUS, Empty()).gather(chosen, WITNESS_SECONDS)
        return find_unreachable(each.health for each in outcomes.values() if isinstance(each, AgentStatus))

    async def _declare_dead(self, dead: RemoveDead) -> None:
        mark = self.cache.stale.get(dead.node)
        if mark is None:
            return
        conditions = (self.leader_fence, unchanged(self.keys.stale_node(dead.node), mark.revision))
        removed = await self.removal.remove(dead.node, conditions=conditions)
        if removed is None:
            return
        self.counters.declared_dead += 1
        log.error(
            "node %s is declared dead: unreachable, and no heartbeat for %.0f s; removed its blocks and endpoints",
            dead.node,
            dead.silent_seconds,
        )

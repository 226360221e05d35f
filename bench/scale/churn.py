"""Generates pod churn for the scale benchmark, by replacing random pods on all nodes.

It covers real and simulated nodes. A tenth of the replaced pods are backends of Services.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from enum import Enum, auto
from itertools import count
from random import Random
from typing import Final

import msgspec

from bench.scale.acknowledgements import Acknowledgements
from bench.scale.cluster import Cluster
from bench.scale.pacing import due
from bench.scale.population import SimulatedPod, node_name
from bench.scale.rows import endpoint_row
from bench.scale.simulated_agents import ignore
from bench.scale.workload import NODE_PODS, REAL_NODES, is_backend, namespace_identities
from cilia.contracts.distribution import SnapshotRequest
from cilia.contracts.identity_service import Published, PublishEndpoint, WithdrawEndpoint
from cilia.contracts.ids import EndpointId, Incarnation
from cilia.contracts.messages import Revised
from cilia.contracts.realisation import Realised, WaitKnown
from cilia.contracts.subjects import EVERY_SHARD
from cilia.contracts.tables import ADDRESSES, RESOLVED
from cilia.runtime.errors import Failure

MAX_IN_FLIGHT: Final = 128
"""If the machine cannot carry the rate, replacements beyond this number are skipped."""
SPARE_IDS: Final = range(NODE_PODS + 1, NODE_PODS + 9)
"""A new pod gets another endpoint ID, and so another address, than the pod that it replaces."""


class Load(Enum):
    """The requests that simulated agents make for replaced pods."""

    WRITES = auto()
    """They withdraw and publish endpoints."""
    WRITES_AND_READS = auto()
    """They also make the requests for an identity that is new on their node."""
    AGENTS_SHARE = auto()
    """They write only the pods that a measured agent may receive, and just count the others. A
    small machine can then give these agents their deltas at the full rate.
    """


class Churn:
    """Counts the pods that were ``replaced``, and keeps the ``errors`` of the others."""

    def __init__(self, cluster: Cluster, incarnations: Mapping[int, Incarnation], acks: Acknowledgements) -> None:
        self._cluster, self._bus, self._incarnations, self._acks = cluster, cluster.bus, incarnations, acks
        self._random, self._generations = Random(1), count(1)
        self._ids: dict[tuple[int, int], int] = {}
        self._spare = defaultdict[int, deque[int]](lambda: deque(SPARE_IDS))
        self._busy: set[int] = set()
        self._inbox = self._bus.new_inbox()
        self._selected = cluster.workload.selected_namespaces(range(1, REAL_NODES))
        self.on_replaced: Callable[[SimulatedPod], None] = lambda _: None
        self.replaced = 0
        self.errors: list[str] = []

    @asynccontextmanager
    async def running(self, per_second: float, load: Load = Load.WRITES) -> AsyncIterator[None]:
        """Replace pods during the block."""
        responses = await self._bus.subscribe(self._inbox, ignore)
        async with asyncio.TaskGroup() as group:
            schedule = group.create_task(self._schedule(group, per_second, load))
            yield
            schedule.cancel()
        await self._bus.unsubscribe(responses)

    async def publish(self, pod: SimulatedPod) -> Published:
        """Publish a pod of a simulated node."""
        request = PublishEndpoint(endpoint_row(pod), tuple(map(str, pod.labels)), self._incarnations[pod.node])
        return await self._bus.request(self._bus.subjects.request("identity", "publish"), request, Published)

    async def _schedule(self, group: asyncio.TaskGroup, per_second: float, load: Load) -> None:
        async for turn in due(per_second):
            node = turn % self._cluster.workload.nodes
            if node not in self._busy and (node < REAL_NODES or len(self._busy) < MAX_IN_FLIGHT):
                self._busy.add(node)
                group.create_task(self._replace(node, load))

    async def _replace(self, node: int, load: Load) -> None:
        pod = self._cluster.workload.pod(node, self._random.randrange(NODE_PODS), next(self._generations))
        try:
            if node < REAL_NODES:
                await self._cluster.create_pod(pod)
            elif load is not Load.AGENTS_SHARE or is_backend(pod) or pod.namespace in self._selected:
                self.on_replaced(pod)
                published = await self._replace_row(pod)
                if load is Load.WRITES_AND_READS:
                    await self._read(pod, published)
            self.replaced += 1
        except Failure as error:
            self.errors.append(str(error))
        finally:
            self._busy.discard(node)

    async def _replace_row(self, pod: SimulatedPod) -> Published:
        old, spare = self._ids.get((pod.node, pod.id), pod.id), self._spare[pod.node]
        request = WithdrawEndpoint(node_name(pod.node), EndpointId(old))
        await self._bus.request(self._bus.subjects.request("identity", "withdraw"), request, Revised)
        spare.append(old)
        new = self._ids[pod.node, pod.id] = spare.popleft()
        return await self.publish(pod._replace(id=EndpointId(new)))

    async def _read(self, pod: SimulatedPod, published: Published) -> None:
        """Request the pod's policy and its peers' addresses, and wait until peers know the pod."""
        bus = self._bus
        for table, shards in ((RESOLVED, [pod.identity]), (ADDRESSES, namespace_identities(pod.identity))):
            request = msgspec.msgpack.encode(SnapshotRequest(shards=tuple(map(str, shards)), combines_rules=True))
            await bus.publish(bus.subjects.snapshot(table, EVERY_SHARD), request, reply=self._inbox)
        await self._acks.acknowledge(pod.node, {pod.identity: published.revision})
        known = WaitKnown(pod.identity, published.revision)
        await bus.request(bus.subjects.request("policy", "known"), known, Realised)

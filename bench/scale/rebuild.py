"""Compares a rebuild of etcd from the saved state with a cold start on etcd's data."""

import asyncio
import shutil
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from bench.scale.cluster import NAME, POLL_SECONDS, Cluster, PhaseFailed, by_program
from bench.scale.phases import Figures, figure
from bench.scale.population import node_name
from bench.scale.rows import endpoint_row, node_row
from bench.scale.simulated_agents import SimulatedAgents
from cilia.cli.localcluster.processes import SERVICES, authorize_etcd
from cilia.client.session import Session
from cilia.contracts.identity_service import IDENTITY_REPUBLISH, RepublishEndpoints
from cilia.contracts.ipam import IPAM_REGISTER, RegisterNode
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import REPLICA_STATUS
from cilia.runtime.errors import Failure
from cilia.store.replica.rebuild import begin_recovery
from services.identity.republication import MAX_CONCURRENT
from services.kubernetes.saved.choice import SavedKeys

REQUEST_SECONDS: Final = 10.0


class Rebuild:
    """Both times end when every replica serves the complete state."""

    def __init__(self, cluster: Cluster, agents: SimulatedAgents) -> None:
        self._cluster, self._agents = cluster, agents
        self._replicas = [name for each in SERVICES for name in cluster.replicas(each)]
        self._cold_seconds = 0.0
        self._labels: dict[int, tuple[str, ...]] = {}

    async def cold_start(self) -> Figures:
        """Start all components at once, on the full etcd."""
        await self._cluster.stop(self._replicas)
        began = time.monotonic()
        await asyncio.gather(*map(self._cluster.start, self._replicas))
        self._cold_seconds = time.monotonic() - began
        yield figure("cold_start_s", "s", self._cold_seconds)

    async def run(self) -> Figures:
        """Replace etcd with an empty one, and refill it from the saved state and the agents."""
        cluster, agents = self._cluster, self._agents
        saved = await self._destroy_etcd()
        agents.unpublished = set(map(node_name, agents.incarnations))
        began, before = time.monotonic(), cluster.cpu()
        await cluster.kvstore.put_many(saved.items())
        await begin_recovery(cluster.kvstore, cluster.keys, after_history=0, has_saved_state=True)
        await asyncio.gather(*map(cluster.start, self._replicas))
        nodes = iter(tuple(agents.incarnations))
        await asyncio.gather(*(self._rejoin(nodes) for _ in range(MAX_CONCURRENT)))
        for component in SERVICES:
            while await self._is_recovering(component):  # noqa: ASYNC110 - other processes have no event
                await asyncio.sleep(POLL_SECONDS)
        seconds = time.monotonic() - began
        yield figure("rebuild_s", "s", seconds)
        yield figure("rebuild.of_cold_start", "ratio", seconds / self._cold_seconds)
        for program, used in by_program(
            {name: now - before.get(name, 0) for name, now in cluster.cpu().items()}
        ).items():
            yield figure(f"{program}.rebuild.cpu_s", "s", used)

    async def _destroy_etcd(self) -> dict[str, bytes]:
        cluster, choice, saved = self._cluster, SavedKeys(NAME), dict[str, bytes]()
        await cluster.stop(self._replicas)
        for prefix in choice.prefixes:
            saved |= choice.select((each.key, each.value) for each in (await cluster.kvstore.range(prefix))[0])
        await cluster.stop(["etcd"])
        await asyncio.to_thread(shutil.rmtree, cluster.local.layout.directory / "etcd")
        await asyncio.to_thread(cluster.local.start, "etcd")
        if cluster.is_secure:
            await asyncio.to_thread(authorize_etcd, cluster.local.layout)
        cluster.kvstore.begin_history(0)
        return saved

    async def _rejoin(self, nodes: Iterator[int]) -> None:
        for number in nodes:
            while node_name(number) in self._agents.unpublished:
                try:
                    await self._publish(number)
                except Failure:
                    await asyncio.sleep(POLL_SECONDS)

    async def _publish(self, number: int) -> None:
        bus, row, incarnations = self._cluster.bus, node_row(number), self._agents.incarnations
        register = RegisterNode(row.name, row.ipv4, incarnation=incarnations[number], blocks=row.pod_cidrs)
        incarnations[number] = (await bus.call(IPAM_REGISTER, register, timeout=REQUEST_SECONDS)).incarnation
        pods = list(self._cluster.workload.pods_on(number))
        self._labels |= {pod.identity: tuple(map(str, pod.labels)) for pod in pods if pod.identity not in self._labels}
        rows = tuple((endpoint_row(pod), self._labels[pod.identity]) for pod in pods)
        request = RepublishEndpoints(row.name, incarnations[number], rows)
        if len((await bus.call(IDENTITY_REPUBLISH, request, timeout=REQUEST_SECONDS)).written) != len(pods):
            raise PhaseFailed(f"the saved state lacks identities of the pods on {row.name}")
        self._agents.unpublished.discard(row.name)

    async def _is_recovering(self, component: str) -> bool:
        count = len(self._cluster.replicas(component))
        with suppress(Failure):
            replicas = await Session(self._cluster.bus, NAME).call_replicas(
                REPLICA_STATUS.of(component), Empty(), timeout=REQUEST_SECONDS, are_all=lambda some: len(some) == count
            )
            return sum(not each.is_recovering for each in replicas) < count
        return True

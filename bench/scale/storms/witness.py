"""Records what the real agents and their new pods experience during a storm."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from bench.report import Figure
from bench.scale.cluster import NODES, POLL_SECONDS, Cluster
from bench.scale.phases import figure
from bench.scale.workload import NODE_PODS, REAL_NODES
from cilia.contracts.agent import AGENT_STATUS, AgentState
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Failure

PAUSE_SECONDS: Final = 1.0


class Witness:
    """The observations of one storm. ``serials`` numbers the pods of all storms."""

    def __init__(self, cluster: Cluster, serials: Iterator[int]) -> None:
        self._cluster, self._serials = cluster, serials
        self._pod_seconds: list[float] = []
        self._ready_seconds: dict[str, float] = {}
        self._errors: list[str] = []
        self._waiting_since = self._created_at = self._began = self._watched_from = 0.0
        self._stale_nodes = 0

    @property
    def is_done(self) -> bool:
        """Whether all real agents were ready, a pod was created in the storm, and none waits."""
        return (
            len(self._ready_seconds) == len(NODES) and self._created_at > self._watched_from and not self._waiting_since
        )

    async def create_pods(self) -> None:
        """Create one pod at a time, with labels from another node. Retry as kubelet does."""
        for serial in self._serials:
            await asyncio.sleep(PAUSE_SECONDS)
            self._waiting_since = self._waiting_since or time.monotonic()
            try:
                self._created_at = await asyncio.to_thread(self._create_pod, serial)
            except Failure as error:
                self._errors.append(str(error))
            else:
                self._pod_seconds.append(self._created_at - self._waiting_since)
                self._waiting_since = 0.0

    def _create_pod(self, serial: int) -> float:
        like = self._cluster.workload.pod(REAL_NODES, serial % NODE_PODS)
        node, labels = NODES[len(self._pod_seconds) % len(NODES)], {"app": like.name.partition("-")[0]}
        pod = self._cluster.local.pod(node, like.namespace, f"storm-{serial}", labels)
        created_at = time.monotonic()
        with suppress(Failure):  # its agent may be down
            pod.delete()
        return created_at

    async def watch(self, began: float) -> None:
        """Poll the real agents and count the stale nodes, until cancelled."""
        self._began, self._watched_from = began, time.monotonic()
        await asyncio.gather(self._count_stale(), *map(self._wait_for_agent, NODES))

    async def _count_stale(self) -> None:
        while True:
            marks, _ = await self._cluster.kvstore.range(self._cluster.keys.stale, keys_only=True)
            self._stale_nodes = max(self._stale_nodes, len(marks))
            await asyncio.sleep(2 * PAUSE_SECONDS)

    async def _wait_for_agent(self, node: NodeName) -> None:
        while node not in self._ready_seconds:
            with suppress(Failure):
                status = await self._cluster.bus.call_node(node, AGENT_STATUS, Empty(), timeout=2.0)
                if status.state is AgentState.READY and all(each.complete for each in status.tables):
                    self._ready_seconds[node] = time.monotonic() - self._began
            await asyncio.sleep(POLL_SECONDS)

    def figures(self, name: str) -> Iterator[Figure]:
        """Yield the figures. A wait that has not ended counts until now, and is noted."""
        now, late = time.monotonic(), len(NODES) - len(self._ready_seconds)
        ready = [self._ready_seconds.get(node, now - self._began) for node in NODES]
        yield figure(f"{name}.real_agents.ready_s", "s", ready, f"AT LEAST: {late} were not ready" if late else "")
        waited = now - (self._waiting_since or now)
        if waited >= max(self._pod_seconds, default=0.0):
            yield figure(f"{name}.new_pod.s", "s", [*self._pod_seconds, waited], "AT LEAST: the slowest still waited")
        else:
            yield figure(f"{name}.new_pod.s", "s", self._pod_seconds)
        yield figure(f"{name}.new_pod.failed_attempts", "times", len(self._errors), "".join(self._errors[-1:])[:200])
        yield figure(f"{name}.stale_nodes", "nodes", self._stale_nodes)

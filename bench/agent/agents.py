"""Runs the agent of one source tree on a node of a local cluster."""

import asyncio
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from bench.agent.services import SERVICE_COUNT
from bench.scale.population import SimulatedPod
from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.pod import Pod
from cilia.cli.localcluster.procfs import cpu_seconds, resident_bytes
from cilia.contracts.agent import AgentStatus, LoopName
from cilia.contracts.labels import is_platform_key
from cilia.contracts.messages import Empty
from cilia.runtime.errors import Failure

START_SECONDS: Final = 180.0
SETTLE_SECONDS: Final = 2.0
SETTLED_SHARE: Final = 0.06
"""Share of a core below which an agent has finished starting."""
CREATORS: Final = 4


class Agent:
    """An agent and its pods."""

    def __init__(self, local: LocalCluster, node: str, tree: Path) -> None:
        self._local, self._node, self._name = local, node, f"agent/{node}"
        self._prefix = ("env", f"PYTHONPATH={tree}")
        self._pods: dict[str, Pod] = {}

    def cpu_seconds(self) -> float:
        """Return the CPU time since the process started."""
        return cpu_seconds(self._local.process(self._name).pid)

    def megabytes(self) -> float:
        """Return the resident memory."""
        return resident_bytes(self._local.process(self._name).pid) / 1e6

    async def restart(self) -> float:
        """Restart the agent. Return its CPU time until it has programmed all and is quiet."""
        await asyncio.to_thread(processes.terminate, [self._local.process(self._name)])
        self._local.start(self._name, wait=False, prefix=self._prefix)
        async with asyncio.timeout(START_SECONDS):
            while True:
                used = self.cpu_seconds()
                await asyncio.sleep(SETTLE_SECONDS)
                is_quiet = self.cpu_seconds() - used < SETTLED_SHARE * SETTLE_SECONDS
                if is_quiet and await asyncio.to_thread(self._is_programmed):
                    return self.cpu_seconds()

    async def create_pods(self, pods: Iterable[SimulatedPod]) -> None:
        """Create pods, each after deleting the pod of its name."""
        remaining = iter(pods)

        async def create() -> None:
            for pod in remaining:
                await asyncio.to_thread(self._replace_pod, pod)

        await asyncio.gather(*(create() for _ in range(CREATORS)))

    def _replace_pod(self, pod: SimulatedPod) -> None:
        if former := self._pods.get(pod.name):
            former.delete()
        labels = {label.key: label.value for label in pod.labels if not is_platform_key(label.key)}
        self._pods[pod.name] = self._local.pod(self._node, pod.namespace, f"{pod.name}-{self._node}", labels)

    def _is_programmed(self) -> bool:
        try:
            status = self._local.agent_call(self._node, "status", Empty(), AgentStatus)
        except Failure:
            return False
        return (
            status.endpoints_ready >= len(self._pods)
            and all(each.complete for each in status.tables)
            and not any(each.pending for each in status.loops)
            and any(each.name is LoopName.SERVICES and each.desired >= SERVICE_COUNT for each in status.loops)
        )

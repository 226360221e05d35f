"""Starts, connects, replaces and removes this node's replicas of one gateway.

A replica is a backend of the gateway's Service, and gets new connections only while it is ready. An
outdated replica serves until its successor does. It then leaves the Service, drains, and exits.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from cilia.contracts.agent import EndpointReference
from cilia.contracts.ids import EndpointId
from cilia.contracts.labels import split_workload
from cilia.envoy.runner_files import ReplicaRecord
from cilia.runtime.errors import Failure
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.stages import CreateReplica
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.features.gateway_replicas.runners import ReplicaRunner

LINK_SECONDS: Final = 15.0
"""How long a new agent assumes that a ready replica still serves, until it has connected to it."""


class ReplicaEnded(Failure):
    """A runner has ended although its replica is still needed."""


@dataclass
class NodeReplicas:
    """The replicas of one gateway on this node. There are several only during a replacement."""

    pods: Endpoints
    lifecycle: EndpointLifecycle
    start: Callable[[ReplicaRecord], ReplicaRunner]
    is_serving: Callable[[EndpointId], bool | None]
    """Returns None while the agent has no report from the replica."""
    runners: list[ReplicaRunner] = field(default_factory=list)

    async def reconcile(self, wanted: ReplicaRecord | None, ready: set[str]) -> None:
        """Take the next steps towards one replica of ``wanted``, or none.

        Args:
            ready: The pods that the published Service does not list as unready.
        """
        await self._remove_ended()
        current = next((each for each in self.runners if each.record == wanted and not each.is_stopping()), None)
        is_replaced = wanted is None or (current is not None and current.pod in ready)
        for runner in self.runners:
            if not runner.has_netns:
                await asyncio.to_thread(runner.open_netns)
            pod = self._pod_of(runner)
            is_leaving = runner is not current and (is_replaced or pod is None or runner.is_stopping())
            if pod:
                is_ready = not is_leaving and self._is_ready(runner, pod)
                if is_ready:
                    runner.clear_problem()
                if is_ready == pod.is_unready or (wanted and is_ready != (runner.pod in ready)):
                    await self.lifecycle.set_readiness(pod.id, is_ready=is_ready)
            if is_leaving and runner.pod not in ready and not runner.is_stopping():
                runner.stop()
        if wanted and current is None:
            self.runners.append(self.start(wanted))
        elif current and current.has_netns and not self._pod_of(current):
            namespace, _, name = current.pod.partition("/")
            labels, gateway = split_workload(current.record.labels), current.record.gateway
            await self.lifecycle.create(
                CreateReplica(namespace, name, str(current.netns), *labels, gateway=gateway, is_unready=True)
            )

    def find_problem(self) -> str:
        """Return the failure of a runner whose replica should serve, but does not."""
        for runner in self.runners:
            if (pod := self._pod_of(runner)) and pod.is_unready and not runner.is_stopping():
                return runner.read_problem()
        return ""

    def _pod_of(self, runner: ReplicaRunner) -> Pod | None:
        pod = self.pods.by_key(runner.pod)
        return pod if pod and not pod.disconnecting and pod.netns == str(runner.netns) else None

    def _is_ready(self, runner: ReplicaRunner, pod: Pod) -> bool:
        if (is_serving := self.is_serving(pod.id)) is not None:
            return is_serving
        return not pod.is_unready and runner.age_seconds < LINK_SECONDS

    async def _remove_ended(self) -> None:
        for runner in [each for each in self.runners if each.has_ended()]:
            problem = "" if runner.is_stopping() else runner.read_problem()
            if pod := self._pod_of(runner):
                await self.lifecycle.delete(EndpointReference(pod.id))
            runner.remove()
            self.runners.remove(runner)
            if problem:
                raise ReplicaEnded(problem)

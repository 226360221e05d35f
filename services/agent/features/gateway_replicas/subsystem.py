"""Runs a loop for each gateway whose Service names this node, or that still has a replica here."""

import asyncio
import logging
import shutil
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from cilia.bus.rpc.reports import BUILD
from cilia.contracts.agent import EndpointReference
from cilia.contracts.ids import EndpointId
from cilia.contracts.labels import split_workload
from cilia.contracts.services import BackendState
from cilia.envoy.runner_files import ReplicaRecord, replicas_directory
from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Failure
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.errors import AgentError
from services.agent.base.keyed_loops import KeyedLoops
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.stages import CreateReplica
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.features.gateway.subsystem import GatewaySubsystem
from services.agent.features.gateway_replicas.runners import ReplicaRunner

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 2.0
"""Interval between checks of a runner and of the Envoy program."""
CHANGING_SECONDS: Final = 0.2
"""The interval while a replica starts or drains."""
FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.5, 5.0
LINK_SECONDS: Final = 15.0
"""How long a new agent assumes that a ready replica still serves, until it has connected to it."""


# Starts, connects, replaces and removes this node's replicas of one gateway.
#
# A replica is a backend of the gateway's Service, and gets new connections only while it is ready.
# An outdated replica serves until its successor does. It then leaves the Service, drains, and
# exits.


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


@dataclass
class _Gateway:
    replicas: NodeReplicas
    changed: Wakeup = field(default_factory=Wakeup)
    problem: str = ""


class GatewayReplicaSubsystem(Subsystem):
    """The replicas of this node. Without any, it does nothing."""

    def __init__(
        self,
        config: Config,
        pods: Endpoints,
        lifecycle: EndpointLifecycle,
        lb: BalancerSubsystem,
        links: GatewaySubsystem,
    ) -> None:
        self._config, self._pods, self._lifecycle, self._lb = config, pods, lifecycle, lb
        self._directory = replicas_directory(config.state_directory)
        start = partial(ReplicaRunner.start, self._directory, starts_process=config.proxy.start_process)
        self._new_replicas = partial(NodeReplicas, pods, lifecycle, start, links.is_ready)
        self._gateways: dict[str, _Gateway] = {}
        self._loops = KeyedLoops(self._follow)
        for runner in ReplicaRunner.adopt_all(self._directory):
            self._track(runner.record.gateway).replicas.runners.append(runner)
        lb.directory.service_changed.subscribe(self._on_service)
        links.changed.subscribe(self._wake_all)

    def loops(self) -> dict[str, Loop]:
        """Return the loop that runs the gateways' loops."""
        return {"gateway replicas": self._run}

    def warnings(self) -> Iterable[str]:
        """Return why replicas do not run."""
        for name, gateway in self._gateways.items():
            if problem := gateway.problem or gateway.replicas.find_problem():
                yield f"failed to run a replica of gateway {name}, will retry: {problem}"

    def close(self) -> None:
        """Release the network namespaces. The replicas keep running."""
        for runner in self._list_runners():
            runner.close()

    def _list_runners(self) -> list[ReplicaRunner]:
        return [runner for gateway in self._gateways.values() for runner in gateway.replicas.runners]

    def _track(self, name: str) -> _Gateway:
        if name not in self._gateways:
            self._gateways[name] = _Gateway(self._new_replicas())
            self._loops.set(name, is_wanted=True)
        return self._gateways[name]

    def _on_service(self, name: str, _before: ServiceView | None, after: ServiceView | None) -> None:
        if name in self._gateways or (after and self._config.node in after.service.gateway_nodes):
            self._track(name).changed.set()

    def _wake_all(self) -> None:
        for gateway in self._gateways.values():
            gateway.changed.set()

    async def _run(self) -> None:
        adopted = {runner.pod for runner in self._list_runners()}
        for pod in self._pods:
            if pod.netns.startswith(f"{self._directory}/") and pod.key not in adopted:
                await self._lifecycle.delete(EndpointReference(pod.id))
        await self._loops.run()

    async def _follow(self, name: str) -> None:
        await self._lb.wait_tables()  # until then, a missing Service does not mean a deleted gateway
        backoff, directory = Backoff(FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS), self._lb.directory
        while True:
            gateway = self._track(name)
            runners = gateway.replicas.runners
            try:
                if name in directory.views or not (name in directory.changed or name in directory.torn):
                    await self._reconcile(name, gateway)
            except (AgentError, DatapathError, Failure, OSError) as error:
                if gateway.problem != str(error):
                    log.warning("failed to run a replica of gateway %s, will retry: %s", name, error)
                gateway.problem = str(error)
                await backoff.sleep()
                continue
            if is_settled := len(runners) == 1 and runners[0].has_netns and not runners[0].is_stopping():
                gateway.problem = ""
                backoff.reset()
            elif not runners and not gateway.changed.is_set:
                del self._gateways[name]
                self._loops.set(name, is_wanted=False)
            await gateway.changed.wait(CHECK_SECONDS if is_settled else CHANGING_SECONDS)

    async def _reconcile(self, name: str, gateway: _Gateway) -> None:
        wanted, ready, namespace = None, set[str](), name.partition("/")[0]
        if view := self._lb.directory.views.get(name):
            backends = (each for each in view.backends.values() if each.state is not BackendState.UNREADY)
            ready = {f"{namespace}/{each.pod}" for each in backends}
            if self._config.node in view.service.gateway_nodes:
                wanted = self._describe_replica(name, view.service.gateway_labels, gateway.replicas.runners)
        await gateway.replicas.reconcile(wanted, ready)

    def _describe_replica(self, name: str, labels: tuple[str, ...], runners: list[ReplicaRunner]) -> ReplicaRecord:
        """Return what should run. While Envoy's file is missing, that is what already runs."""
        proxy = self._config.proxy
        if not (found := shutil.which(proxy.envoy)) and runners:
            return runners[-1].record
        file = (envoy := Path(found or proxy.envoy).absolute()).stat()
        build = f"{BUILD.version} {BUILD.commit} {file.st_size} {file.st_mtime_ns}"
        return ReplicaRecord(name, str(envoy), build, labels, ("--log-format", self._config.log.format))


def open_gateway_replicas(core: Core, group: Group, gateways: GatewaySubsystem) -> None:
    """Open the feature."""
    group.add(GatewayReplicaSubsystem(core.config, core.pods, core.endpoints.lifecycle, core.balancer, gateways))

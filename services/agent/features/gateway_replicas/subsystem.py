"""Runs a loop for each gateway whose Service names this node, or that still has a replica here."""

import logging
import shutil
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from cilia.bus.rpc.reports import BUILD
from cilia.contracts.agent import EndpointReference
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
from services.agent.base.subsystem import Subsystem
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.store import Endpoints
from services.agent.features.gateway.subsystem import GatewaySubsystem
from services.agent.features.gateway_replicas.replicas import NodeReplicas
from services.agent.features.gateway_replicas.runners import ReplicaRunner

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 2.0
"""Interval between checks of a runner and of the Envoy program."""
CHANGING_SECONDS: Final = 0.2
"""The interval while a replica starts or drains."""
FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.5, 5.0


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

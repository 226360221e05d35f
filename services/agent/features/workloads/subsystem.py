"""Kubernetes subsystem: applies the data of this node's Pod and Node objects.

Cilia's kubernetes component watches the API server, and publishes the data on NATS in the tables
``workloads`` (Pods) and ``machines`` (Nodes). Once the agent has its Node's data, it can be ready
while that component is down.
"""

import asyncio
from collections.abc import Iterable

from cilia.contracts.agent import LoopStatus
from cilia.contracts.identities import Reserved
from cilia.contracts.migration import CILIUM_ENDPOINT_SECONDS, KUBERNETES_CILIUM_ENDPOINT, AwaitCiliumEndpoint
from cilia.contracts.workloads import MACHINES, WORKLOADS, Machine
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.process.lifecycle import Loop
from cilia.table.subscriber import TableSubscriber
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.store import Pod
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.host.subsystem import HostSubsystem
from services.agent.core.node.resolved import ResolvedPolicy
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.workloads.host_ports import HostPorts
from services.agent.features.workloads.machine import LocalKubernetesNode
from services.agent.features.workloads.pods import KubernetesPods
from services.agent.features.workloads.reconciler import LabelReconciler
from services.agent.features.workloads.redirects import Redirects


class WorkloadSubsystem(Subsystem):
    """Keeps the node and its endpoints in sync with Kubernetes."""

    def __init__(
        self,
        config: Config,
        node: NodeSubsystem,
        endpoints: EndpointSubsystem,
        host: HostSubsystem,
        balancer: BalancerSubsystem,
        redirects: Redirects,
    ) -> None:
        self._node = config.node
        self.machine_changed = Signal[[Machine]]()
        """Emitted with the node's row, before it is applied."""
        self._endpoints = endpoints.endpoints
        self._workloads = TableSubscriber(node.bus, WORKLOADS, [config.node])
        self._machines = TableSubscriber(node.bus, MACHINES, [config.node])
        self._policy = ResolvedPolicy(node.bus, [str(Reserved.INIT.value)])
        self.pods = KubernetesPods(self._workloads, config.node, config.kubernetes.wait_seconds)
        self._labels = LabelReconciler(endpoints.endpoints, endpoints.lifecycle, self.pods.row_of)
        self._machine = LocalKubernetesNode(config, node.registration, balancer.set_zone)
        self._redirects = redirects
        self._redirects.is_ready = self.pods.is_ready
        self._redirects.on_host_network = self.pods.on_host_network
        self._redirects.socket_addresses = tuple(filter(None, (config.ipv4, config.ipv6)))
        host.follow(redirects.set_addresses)
        ports = HostPorts(config.node, endpoints.endpoints, balancer.set_local_service)
        host.follow(ports.set_addresses)
        self._bus = node.bus
        if config.kubernetes.beside_cilium:
            endpoints.lifecycle.before_start.subscribe(self._wait_for_cilium)

    def loops(self) -> dict[str, Loop]:
        """Return the loops of the tables and of the labels."""
        return {
            "table workloads": self._workloads.run,
            "table machines": self._machines.run,
            "feed workloads": self._watch_workloads,
            "feed machines": self._watch_machines,
            "pod labels": self._labels.run,
            "policy probe": self._probe_policy,
        }

    def statuses(self) -> Iterable[LoopStatus]:
        """Yield the status of label updates.

        A failed update does not degrade the agent, because any pod's owner could cause one.
        """
        yield self._labels.status()

    def errors(self) -> Iterable[str]:
        """Yield why the Node's data cannot be applied, or why a new pod would get no policy."""
        yield self._machine.last_error
        yield "" if self._policy.complete else "no data received from the policy component"

    async def _wait_for_cilium(self, pod: Pod) -> None:
        """Keep a new pod from starting while Cilium's nodes would take it for the world."""
        request = AwaitCiliumEndpoint(self._node, pod.namespace, pod.name, pod.ipv4 or pod.ipv6)
        await self._bus.call(KUBERNETES_CILIUM_ENDPOINT, request, timeout=CILIUM_ENDPOINT_SECONDS + 1)

    async def _probe_policy(self) -> None:
        """Request one identity's policy once, to check that the policy component responds.

        A node without pods would otherwise request none.
        """
        async with asyncio.TaskGroup() as group:
            asking = group.create_task(self._policy.run())
            await self._policy.wait_complete()
            asking.cancel()
        await asyncio.Event().wait()

    async def _watch_workloads(self) -> None:
        async for _ in self._workloads.changes():
            self._labels.update_desired(self._endpoints)
            self._redirects.refresh()

    async def _watch_machines(self) -> None:
        async for _ in self._machines.changes():
            if (machine := self._machines.rows(self._node).get(self._node)) is not None:
                self.machine_changed.emit(machine)
                await self._machine.apply_and_save(machine)

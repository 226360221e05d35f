"""Kubernetes subsystem: applies the data of this node's Pod and Node objects.

Cilia's kubernetes component watches the API server, and publishes the data on NATS in the tables
``workloads`` (Pods) and ``machines`` (Nodes). Once the agent has its Node's data, it can be ready
while that component is down.
"""

import asyncio
import logging
from collections.abc import Callable, Container, Iterable
from ipaddress import ip_address

from cilia.contracts.agent import HostPort, LoopStatus
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import EndpointId, NodeName
from cilia.contracts.migration import CILIUM_ENDPOINT_SECONDS, KUBERNETES_CILIUM_ENDPOINT, AwaitCiliumEndpoint
from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.services import HOST_PORT_IDS, NODE_PORTS, Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.contracts.workloads import MACHINES, WORKLOADS, Machine
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.process.lifecycle import Loop
from cilia.table.subscriber import TableSubscriber
from services.agent.base.address import ip_to_int
from services.agent.base.config import Config
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.frontends import ANY_NODE
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.host.subsystem import HostSubsystem
from services.agent.core.node.resolved import ResolvedPolicy
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.workloads.machine import LocalKubernetesNode
from services.agent.features.workloads.overrides import NodeOverrides
from services.agent.features.workloads.pods import KubernetesPods
from services.agent.features.workloads.reconciler import LabelReconciler
from services.agent.features.workloads.redirects import Redirects

log = logging.getLogger(__name__)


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


# Implements host ports as node-local Services, each with one pod as its only backend.
#
# The container runtime supplies the ports and the agent saves them on disk, so they need no control
# plane. A ``hostIP`` that is not a node address is not served, because a pod could otherwise hijack
# a ClusterIP.


def service_name(pod: Pod) -> str:
    """Return the Service name for a pod's host ports. Its dot avoids clashes with real Services."""
    return f"{pod.full_name}.host-ports-{pod.id}"


def why_not_served(port: HostPort, own: Container[int]) -> str:
    """Return why a node with these addresses doesn't serve a port, or an empty text."""
    address = ip_address(port.address or "::")
    if port.protocol not in TRANSPORTS:
        return f"{port.protocol} is not supported"
    if port.port in NODE_PORTS:
        return "the port is in the NodePort range"
    if address.is_loopback:
        return f"the loopback address {address} cannot be forwarded to a pod"
    return "" if address.is_unspecified or ip_to_int(port.address) in own else f"the node has no address {address}"


def host_port_service(pod: Pod, node: NodeName, own: Container[int]) -> ServiceView | None:
    """Return the Service that implements a pod's host ports; None if none can be served."""
    if pod.disconnecting or not pod.identity:
        return None
    addresses = {":" in address: address for address in pod.addresses if address}
    served = [
        (str(ip_address(port.address or ANY_NODE[is_ipv6])), port)
        for port in pod.host_ports
        for is_ipv6 in addresses
        if not why_not_served(port, own) and (not port.address or (":" in port.address) is is_ipv6)
    ]
    if not served:
        return None
    name, targets = service_name(pod), tuple(port.target for _, port in served)
    ports = tuple(
        ServicePort("", TRANSPORTS[port.protocol].value, port.target, host_port=port.port) for _, port in served
    )
    service = Service(HOST_PORT_IDS + pod.id, 0, ServiceType.CLUSTER_IP, ports, (), has_backends=True)
    backends = {BackendKey(name, each, targets): Backend(0, node=node, pod=pod.name) for each in addresses.values()}
    return ServiceView(service, backends, tuple(address for address, _ in served))


class HostPorts:
    """Keeps the host port Services in sync with the node's pods and addresses.

    Args:
        serve: Programs a Service under a name, or removes it if the view is None.
    """

    def __init__(self, node: NodeName, endpoints: Endpoints, serve: Callable[[str, ServiceView | None], None]) -> None:
        self._node = node
        self._endpoints = endpoints
        self._serve = serve
        self._own: frozenset[int] = frozenset()
        self._served: dict[EndpointId, ServiceView] = {}
        endpoints.changing.subscribe(self._on_pod_change)

    def set_addresses(self, own: frozenset[int]) -> None:
        """Set the node's addresses, as 128-bit integers, and update all host ports."""
        self._own = own
        for pod in self._endpoints:
            self._on_pod_change(pod, pod)

    def _on_pod_change(self, before: Pod | None, pod: Pod) -> None:
        for port in pod.host_ports if before is None else ():
            if reason := why_not_served(port, self._own):
                log.warning("hostPort %d of pod %s is not served: %s", port.port, pod.full_name, reason)
        view = host_port_service(pod, self._node, self._own)
        if view != self._served.pop(pod.id, None):
            self._serve(service_name(pod), view)
        if view is not None:
            self._served[pod.id] = view


def open_workloads(core: Core, group: Group, overrides: NodeOverrides) -> WorkloadSubsystem | None:
    """Open the local redirects, and with Kubernetes also the subsystem that is returned.

    Args:
        overrides: Those with which the agent has started.
    """
    config = core.config
    redirects = group.add(Redirects(config.node, core.balancer, core.pods))
    if not config.kubernetes.enabled:
        return None
    workloads = group.add(WorkloadSubsystem(config, core.node, core.endpoints, core.host, core.balancer, redirects))
    workloads.machine_changed.subscribe(group.add(overrides).observe)
    return workloads

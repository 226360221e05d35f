"""Implements host ports as node-local Services, each with one pod as its only backend.

The container runtime supplies the ports and the agent saves them on disk, so they need no control
plane. A ``hostIP`` that is not a node address is not served, because a pod could otherwise hijack a
ClusterIP.
"""

import logging
from collections.abc import Callable, Container
from ipaddress import ip_address

from cilia.contracts.agent import HostPort
from cilia.contracts.ids import EndpointId, NodeName
from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.services import HOST_PORT_IDS, NODE_PORTS, Backend, BackendKey, Service, ServicePort, ServiceType
from services.agent.base.address import ip_to_int
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.frontends import ANY_NODE
from services.agent.core.endpoint.store import Endpoints, Pod

log = logging.getLogger(__name__)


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

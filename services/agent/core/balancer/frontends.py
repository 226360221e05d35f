"""Computes a Service's frontends, and the traffic policy for each kind of client.

=========================  =====================  =====================================
frontend                   pods and the node      traffic from an uplink
=========================  =====================  =====================================
ClusterIP                  internal policy        internal policy, if it is exposed
NodePort                   all backends           external policy, and source ranges
LoadBalancer, ExternalIP   all backends           external policy, and source ranges
HostPort                   this node's backends   this node's backends; source ranges
=========================  =====================  =====================================

Source ranges spare the NodePorts and host ports of a third-party load balancer's Service. The
addresses of ``Service.outside_ips`` have no frontend for pods and the node.
"""

from collections.abc import Iterator
from enum import StrEnum
from typing import Final, NamedTuple

from cilia.contracts.redirects import Redirect
from cilia.contracts.services import Service, ServicePort
from services.agent.base.address import parse_packed
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Targets

ANY_NODE: Final = {False: "0.0.0.0", True: "::"}
"""Wildcard address under which node ports are stored. The key is True for IPv6."""


class Kind(StrEnum):
    """Kind of a frontend."""

    CLUSTER_IP = "ClusterIP"
    NODE_PORT = "NodePort"
    LOAD_BALANCER = "LoadBalancer"
    EXTERNAL_IP = "ExternalIP"
    HOST_PORT = "HostPort"
    LOCAL_REDIRECT = "LocalRedirect"


class Frontend(NamedTuple):
    """An address and port at which internal or external clients reach a Service port."""

    kind: Kind
    address: str
    port: int
    is_external: bool
    is_local: bool
    checks_source: bool = False
    """The Service's source ranges apply to this frontend."""


class Route(NamedTuple):
    """One Service port in one IP family, with its frontends and its backends in any state."""

    protocol: int
    frontends: list[Frontend]
    backends: Targets


def routes_of(view: ServiceView, node: str, *, exposes_cluster_ips: bool = False) -> Iterator[Route]:
    """Yield the routes that a Service has on a node."""
    for cluster_ip in view.service.cluster_ips:
        is_ipv6 = ":" in cluster_ip
        for index, port in enumerate(view.service.ports):
            backends = _port_backends(view, index, is_ipv6)
            is_hosted = bool(port.host_port) and any(each.node == node for each in backends.values())
            frontends = list(_frontends(view.service, port, cluster_ip, is_hosted))
            if exposes_cluster_ips:
                frontends.append(frontends[0]._replace(is_external=True))
            yield Route(port.protocol, frontends, backends)
    for index, address in enumerate(view.host_addresses):
        port = view.service.ports[index]
        yield Route(port.protocol, list(_host_frontends(address, port)), _port_backends(view, index, ":" in address))


def redirected_routes(view: ServiceView) -> Iterator[tuple[Redirect, Route]]:
    """Yield a route with one frontend for each redirected address and port that has local pods."""
    for policy, pods in view.redirects:
        for address in (policy.address,) if policy.address else view.service.cluster_ips:
            family = {
                parse_packed(each): backend for each, backend in pods.items() if (":" in each) is (":" in address)
            }
            for port in policy.ports if family else ():
                frontend = Frontend(Kind.LOCAL_REDIRECT, address, port.port, is_external=False, is_local=True)
                backends = {(each, port.target): backend for each, backend in family.items()}
                yield policy, Route(port.protocol, [frontend], backends)


def _port_backends(view: ServiceView, index: int, is_ipv6: bool) -> Targets:
    return {
        (parse_packed(key.address), key.ports[index]): backend
        for key, backend in view.backends.items()
        if (":" in key.address) is is_ipv6 and key.ports[index]
    }


def _frontends(service: Service, port: ServicePort, cluster_ip: str, is_hosted: bool) -> Iterator[Frontend]:
    is_ipv6 = ":" in cluster_ip
    yield Frontend(Kind.CLUSTER_IP, cluster_ip, port.port, False, service.balancing.internal_local)
    public = [(Kind.LOAD_BALANCER, address, port.port) for address in service.balancer_ips]
    public += [(Kind.EXTERNAL_IP, address, port.port) for address in service.external_ips]
    if port.node_port:
        public.append((Kind.NODE_PORT, ANY_NODE[is_ipv6], port.node_port))
    for kind, address, number in public:
        if (":" in address) is is_ipv6:
            if not service.is_outside_only(address, number):
                yield Frontend(kind, address, number, is_external=False, is_local=False)
            checks = kind is not Kind.NODE_PORT or service.guards_node_ports
            yield Frontend(kind, address, number, True, service.balancing.external_local, checks_source=checks)
    if is_hosted:
        yield from _host_frontends(ANY_NODE[is_ipv6], port, is_guarded=service.guards_node_ports)


def _host_frontends(address: str, port: ServicePort, *, is_guarded: bool = False) -> Iterator[Frontend]:
    for is_external in (False, True):
        yield Frontend(Kind.HOST_PORT, address, port.host_port, is_external, True, is_external and is_guarded)

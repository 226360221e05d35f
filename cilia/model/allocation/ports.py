"""Allocates a Service's NodePorts, host ports and health check NodePort."""

from socket import IPPROTO_TCP
from typing import Final

from msgspec.structs import replace

from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.services import NODE_PORTS, Service, ServicePort, ServiceType
from cilia.model.allocation.catalog import service_of
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import NoCapacity, ValueTaken
from cilia.model.allocation.records import NODES, Claim
from cilia.runtime.net.spans import Span

NODE_PORT_RANGE: Final = Span(NODE_PORTS[0], NODE_PORTS[-1])
HEALTH_FIELD: Final = "spec.healthCheckNodePort"


def reserve_ports(draft: Draft, spec: ServiceSpec, previous: Service) -> tuple[tuple[ServicePort, ...], int]:
    """Reserve requested and existing node ports; return the Service's ports and health check port.

    Raises:
        Taken: A port is reserved for the nodes, or another Service uses it.
    """
    requested = {spec.health_port, *(number for port in spec.ports for number in (port.node_port, port.host_port))}
    spare = [port for port in previous.ports if port.node_port not in requested] if _has_node_ports(spec) else []
    ports = _inherit_node_ports(list(spec.ports), spare)
    for index, port in enumerate(ports):
        if port.host_port in draft.networks.reserved_ports:
            reason = "is reserved for the nodes (setting reserved_ports)"
            raise ValueTaken(spec.key, f"spec.ports[{index}].hostPort", port.host_port, reason)
        for name in draft.catalog.on_nodes.keys() - {service_of(spec)} if port.host_port else ():
            theirs = held.service.ports if (held := draft.allocation(name)) and held.service.balancer_ips else ()
            if any((each.port, each.protocol) == (port.host_port, port.protocol) for each in theirs):
                reason = f"is a port of Service {name}, which has the nodes' addresses"
                raise ValueTaken(spec.key, f"spec.ports[{index}].hostPort", port.host_port, reason)
        for field, number in (("nodePort", port.node_port), ("hostPort", port.host_port)):
            if number:
                draft.claim(spec, f"spec.ports[{index}].{field}", Claim(NODES, number, port.protocol))
    kept = previous.health_port if _has_health_port(spec) and previous.health_port not in requested else 0
    if health_port := spec.health_port or kept:
        draft.claim(spec, HEALTH_FIELD, Claim(NODES, health_port, IPPROTO_TCP))
    return ports, health_port


def allocate_ports(draft: Draft, spec: ServiceSpec, service: Service) -> Service:
    """Allocate a Service's missing node ports. The protocols of one port share one node port.

    Raises:
        NoCapacity: The NodePort range is exhausted.
    """
    ports, given = list(service.ports), dict[int, int]()
    for index, port in enumerate(ports):
        if not port.node_port and _has_node_ports(spec):
            field = f"spec.ports[{index}].nodePort"
            given[port.port] = given.get(port.port) or _find_free_port(draft, spec, field)
            draft.claim(spec, field, Claim(NODES, given[port.port], port.protocol))
            ports[index] = replace(port, node_port=given[port.port])
    health_port = service.health_port or (_find_free_port(draft, spec, HEALTH_FIELD) if _has_health_port(spec) else 0)
    return replace(service, ports=tuple(ports), health_port=health_port)


def _inherit_node_ports(ports: list[ServicePort], spare: list[ServicePort]) -> tuple[ServicePort, ...]:
    """Copy node ports from the Service's previous ports, matched by name or else by port number."""
    for field in ("name", "port"):
        previous = {(getattr(port, field), port.protocol): port for port in spare}
        for index, port in enumerate(ports):
            if not port.node_port and (found := previous.pop((getattr(port, field), port.protocol), None)):
                ports[index] = replace(port, node_port=found.node_port)
                spare.remove(found)
    return tuple(ports)


def _has_node_ports(spec: ServiceSpec) -> bool:
    return spec.type is ServiceType.NODE_PORT or (spec.type is ServiceType.LOAD_BALANCER and spec.allocates_node_ports)


def _has_health_port(spec: ServiceSpec) -> bool:
    return spec.type is ServiceType.LOAD_BALANCER and spec.balancing.external_local


def _find_free_port(draft: Draft, spec: ServiceSpec, field: str) -> int:
    def is_free(number: int) -> bool:
        return not any(draft.holders(Claim(NODES, number, protocol)) for protocol in TRANSPORTS.values())

    number = draft.next_free(NODES, NODE_PORT_RANGE, is_free, start=len(NODE_PORTS) // 2)
    if number is None:
        raise NoCapacity(spec.key, field, f"{NODE_PORT_RANGE.first}-{NODE_PORT_RANGE.last}", "has no free port")
    return number

"""Finds the Service frontend that the destination of ``cilia policy explain`` stands for."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from cilia.client.service_names import as_address, find_services
from cilia.client.session import Session
from cilia.contracts.explanations import ExplainFlow
from cilia.contracts.protocols import protocol_name
from cilia.contracts.services import SERVICES, Backend, BackendKey, Service
from cilia.contracts.tables import Node
from cilia.model.policy.explain.packet import read_port
from cilia.runtime.errors import BadInput


class Frontend(NamedTuple):
    """One port of a Service.

    Attributes:
        place: Index of the port in the Service's ports.
        node: For a HostPort, the node that has it.
    """

    name: str
    service: Service
    place: int
    node: str = ""

    def has_backend(self, key: BackendKey, backend: Backend) -> bool:
        """Return True if a backend belongs to this frontend, regardless of its state."""
        return (
            (key.service, backend.generation) == (self.name, self.service.generation)
            and bool(key.ports[self.place])
            and self.node in ("", backend.node)
        )


class Target(NamedTuple):
    """A destination that nodes may translate.

    Attributes:
        address: Empty if a Service was given by name.
        frontend: None if no Service has the port. A redirect or a pod's hostPort may have it.
        node: The node that has the address.
        reserved_by: The Service whose ClusterIP or LoadBalancer address it is.
    """

    address: str
    port: int
    protocol: int
    frontend: Frontend | None = None
    node: Node | None = None
    reserved_by: str = ""


def addresses_of(node: Node) -> tuple[str, ...]:
    """Return all addresses of a node."""
    return tuple(filter(None, (node.ipv4, node.ipv6, *node.gateways, *node.addresses)))


async def find_target(session: Session, request: ExplainFlow) -> tuple[Target | None, list[Node]]:
    """Return a flow's destination if nodes may translate it, and then also the nodes."""
    kind, _, name = request.destination.name.partition("/")
    is_named, address = kind == "service" and "/" in name, as_address(request.destination.name)
    if not is_named and not address:
        return None, []
    nodes = await session.try_lookup("the nodes", session.nodes()) or []
    if is_named:
        return _find_port(name, (await find_services(session, [name]))[name], request.port), nodes
    services = await session.try_lookup(f"whether {address} is a Service address", session.read(SERVICES))
    return _find_by_address(services or {}, nodes, address, *read_port(request.port)), nodes


def _find_port(name: str, service: Service, text: str) -> Target:
    port, protocol = read_port(text)
    for place, each in enumerate(service.ports):
        if port == each.name or (port, protocol) == (str(each.port), each.protocol):
            return Target("", each.port, each.protocol, Frontend(name, service, place))
    ports = ", ".join(f"{each.port}/{protocol_name(each.protocol)}" for each in service.ports)
    raise BadInput(f"--port {text}", f"not a port of {name}, which has {ports or 'none'}")


def _find_by_address(
    services: Mapping[str, Service], nodes: Sequence[Node], address: str, port: str, protocol: int
) -> Target | None:
    node = next((each for each in nodes if address in addresses_of(each)), None)
    ports = [
        (Frontend(name, service, place), each)
        for name, service in services.items()
        if any((":" in own) == (":" in address) for own in service.cluster_ips)
        for place, each in enumerate(service.ports)
        if each.protocol == protocol
    ]
    for frontend, each in ports:
        row = frontend.service
        if port in (str(each.port), each.name) and address in (*row.cluster_ips, *row.balancer_ips, *row.external_ips):
            return Target(address, each.port, protocol, frontend, node)
    if not port.isdigit():
        return None
    target = Target(address, int(port), protocol, node=node)
    if node is None:
        return _without_frontend(services, target)
    for frontend, each in ports:
        if target.port and target.port in (each.node_port, each.host_port):
            return target._replace(frontend=frontend._replace(node="" if target.port == each.node_port else node.name))
    return target


def _without_frontend(services: Mapping[str, Service], target: Target) -> Target | None:
    for name, row in services.items():
        if target.address in row.reserved_ips:
            return target._replace(reserved_by=name)
    is_redirected = any(each.address == target.address for row in services.values() for each in row.redirects)
    return target if is_redirected else None

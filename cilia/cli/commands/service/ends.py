"""Resolves the client and the destination of ``cilia service trace``. No I/O.

It also finds the node that would pick the backend for that client.
"""

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from cilia.client.service_names import as_address
from cilia.client.session import choose_endpoint
from cilia.client.verdicts.frontend_traces import Client
from cilia.contracts.loadbalancer import TraceService
from cilia.contracts.protocols import TRANSPORTS, protocol_name
from cilia.contracts.services import Service, ServicePort
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.errors import BadInput, Unknown

_DESTINATION_RE = re.compile(r"(?:\[([^\]]+)\]|([^:\[\]]+))(?::([-a-z0-9]{1,63})(?:/(tcp|udp|sctp))?)?", re.I | re.A)


class Destination(NamedTuple):
    """The value of ``--to``. Omitted parts are empty."""

    host: str
    port: str
    protocol: str

    @classmethod
    def parse(cls, text: str) -> "Destination":
        """Parse ``HOST[:PORT[/PROTOCOL]]``. An IP address requires a numeric port."""
        found = _DESTINATION_RE.fullmatch(text)
        if found is None:
            raise BadInput(
                f"--to {text}", "expected a value such as shop/web:http, 10.96.0.10:53/UDP or [fd00:96::1]:80"
            )
        ipv6, host, port, protocol = found.groups("")
        if (address := as_address(ipv6 or host)) and not (port.isdigit() and 0 < int(port) <= 0xFFFF):
            raise BadInput(f"--to {text}", "an address needs a port from 1 to 65535")
        return cls(address or ipv6 or host, port, protocol.upper())


def find_node(name: str, nodes: Sequence[Node]) -> Node:
    """Return the node with this name."""
    for node in nodes:
        if node.name == name:
            return node
    raise Unknown("node", name, (node.name for node in nodes))


def find_client(name: str, to: Destination, nodes: Sequence[Node], pods: Sequence[Endpoint]) -> Client:
    """Find the client ``namespace/pod``, ``node/NAME``, or the client with an address.

    An external client arrives at the node that has the destination address, or else at the first
    node.
    """
    if name.startswith("node/"):
        node = find_node(name.removeprefix("node/"), nodes)
        return Client(name, (node.ipv4, node.ipv6), node)
    if not (address := as_address(name)):
        pod = choose_endpoint(pods, name)
        return Client(f"{pod.namespace}/{pod.name}", (pod.ipv4, pod.ipv6), find_node(pod.node, nodes))
    for pod in pods:
        if address in (pod.ipv4, pod.ipv6):
            return Client(f"{pod.namespace}/{pod.name}", (address,), find_node(pod.node, nodes))
    owners = {own: node for node in nodes for own in (node.ipv4, node.ipv6, *node.addresses, *node.gateways)}
    if address in owners:
        return Client(f"node/{owners[address].name}", (address,), owners[address])
    if not nodes:
        raise BadInput(f"--from {name}", "the cluster has no node to receive external traffic")
    return Client(address, (address,), owners.get(to.host, nodes[0]), is_external=True)


def flow_to_address(client: Client, to: Destination) -> TraceService:
    """Return a client's flow to a frontend that is named by its address."""
    return _first_flow(client, to, [(to.host, int(to.port))], TRANSPORTS[to.protocol or "TCP"])


def flow_to_service(client: Client, to: Destination, service: Service) -> TraceService:
    """Return a client's flow to a Service: to a ClusterIP, or from outside to an external
    frontend.
    """
    if not service.cluster_ips:
        raise BadInput(to.host, "is a headless Service, so it has no frontend address to trace")
    port = _find_port(to, service.ports)
    addresses = service.balancer_ips + service.external_ips if client.is_external else service.cluster_ips
    frontends = [(address, port.port) for address in addresses]
    if client.is_external and (number := port.node_port or port.host_port):
        frontends += [(address, number) for address in (client.node.ipv4, client.node.ipv6) if address]
    if client.is_external and service.offers_cluster_ips:
        frontends += [(address, port.port) for address in service.cluster_ips]
    if not frontends:
        raise BadInput(to.host, f"has no frontend address that {client.name} can reach from outside the cluster")
    return _first_flow(client, to, frontends, port.protocol)


def _find_port(to: Destination, ports: Sequence[ServicePort]) -> ServicePort:
    found = [
        port
        for port in ports
        if to.port in ("", port.name, str(port.port)) and to.protocol in ("", protocol_name(port.protocol))
    ]
    if len(found) != 1:
        known = ", ".join(f"{to.host}:{port.port}/{protocol_name(port.protocol)}" for port in ports)
        raise BadInput("--to", f"specify one of the Service's ports: {known}")
    return found[0]


def _first_flow(client: Client, to: Destination, frontends: Iterable[tuple[str, int]], protocol: int) -> TraceService:
    for address, port in frontends:
        for source in filter(None, client.addresses):
            if (":" in source) is (":" in address):
                return TraceService(source, address, port, protocol, is_external=client.is_external)
    raise BadInput(client.name, f"has no address in the same IP family as {to.host}")

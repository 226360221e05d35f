"""Parses and validates the ports of a Service."""

from functools import partial
from typing import Final

from cilia.contracts.protocols import IpProtocol
from cilia.contracts.services import NODE_PORTS, ServicePort, ServiceType
from cilia.manifests.documents import Field, Mapping
from cilia.model.balancing.fields import forbid, limit, read_label, read_port, read_protocol, refuse_repeats
from cilia.model.policy.language.ports import LAST_PORT, read_port_name

MAX_PORTS: Final = 4096
"""Maximum number of ports of a Service or an EndpointSlice. Kubernetes has no limit. This is enough
for all NodePorts, and allows 128 characters per port in the largest object that can be stored.
"""


def read_ports(spec: Mapping, kind: ServiceType) -> tuple[ServicePort, ...]:
    """Read ``spec.ports``. Names must be unique, and so must the port numbers of each protocol."""
    limit(spec, "ports", MAX_PORTS)
    ports = spec.each("ports", partial(_read_port, kind=kind))
    if len(ports) < 2:
        return ports
    for item, port in zip(spec.require("ports").items(), ports, strict=True):
        if not port.name:
            item.refuse("needs a name, because the Service has several ports")
    refuse_repeats(spec, "ports", "name", (each.name for each in ports))
    refuse_repeats(spec, "ports", "port", ((each.port, each.protocol) for each in ports))
    refuse_repeats(
        spec, "ports", "nodePort", ((each.node_port, each.protocol) if each.node_port else None for each in ports)
    )
    refuse_repeats(
        spec, "ports", "hostPort", ((each.host_port, each.protocol) if each.host_port else None for each in ports)
    )
    return ports


def read_node_port(at: Field) -> int:
    """Read a NodePort; 0 means that one is allocated.

    A Service from Kubernetes may use any port, because the API server has its own NodePort range.
    """
    if at.document.is_imported:
        return at.integer(0, LAST_PORT)
    return 0 if at.value == 0 else at.integer(NODE_PORTS[0], NODE_PORTS[-1])


def _read_port(at: Field, kind: ServiceType) -> ServicePort:
    body = at.mapping().only("name", "protocol", "appProtocol", "port", "targetPort", "nodePort", "hostPort")
    if kind is ServiceType.CLUSTER_IP:
        forbid(body, ("nodePort",), "needs type: NodePort or LoadBalancer")
    body.read("appProtocol", Field.text, "")
    return ServicePort(
        name=body.read("name", read_label, ""),
        protocol=body.read("protocol", read_protocol, int(IpProtocol.TCP)),
        port=read_port(body.require("port")),
        target=_read_target_port(body.require("targetPort")) if "targetPort" in body else 0,
        node_port=body.read("nodePort", read_node_port, 0),
        host_port=body.read("hostPort", read_port, 0),
    )


def _read_target_port(at: Field) -> int | str:
    if not isinstance(at.value, str):
        return at.integer(0, LAST_PORT)
    if at.value.isdigit():
        at.refuse("write a port number without quotes")
    return read_port_name(at)

"""Validates a Docker container's options, labels and ports, and derives its endpoint. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.client.docker.containers import (
    CILIA_PREFIX,
    CLUSTER,
    COMPOSE_PREFIX,
    DNS,
    LABEL,
    NAMESPACE,
    NODE_LABEL,
    OWNER,
    describe_endpoint,
    endpoint_name,
    is_from_compose,
    refuse_image_labels,
)
from cilia.client.docker.engine import Container
from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.ids import NodeName
from cilia.contracts.names import LABEL_IN_WORDS, is_label
from cilia.runtime.errors import BadInput
from services.docker.inventory import Member, Network, Summary

ATTACHMENT_PREFIX: Final = "docker:driver/"
"""Prefix of the driver's attachments. No CNI network can have a colon in its name."""
_RESOLVERS: Final = ("cilia", "docker")
_ISOLATIONS: Final = ("project", "all", "none")
_OPTIONS: Final = (
    "node",
    "namespace",
    "dns",
    "isolation",
    "com.docker.network.enable_ipv4",
    "com.docker.network.enable_ipv6",
)


class Port(NamedTuple):
    """A published port. An empty ``host`` means all addresses of both families."""

    protocol: str
    host: str
    port: int
    """The host's port; 0 lets the driver choose one."""
    target: int
    last: int = 0
    """If set, the driver chooses a host port from ``port`` to ``last``."""

    def __str__(self) -> str:
        ports = f"{self.port}-{self.last}" if self.last else self.port
        return f"{self.host or '*'}:{ports}/{self.protocol}"


def attachment_of(endpoint_id: str) -> str:
    """Return the agent's key for a Docker endpoint."""
    return f"{ATTACHMENT_PREFIX}{endpoint_id}/eth0"


def select_node(options: Mapping[str, str] | None, nodes: Sequence[NodeName]) -> NodeName:
    """Validate a network's ``driver_opts``, and return the node of its containers."""
    for key, value in (options or {}).items():
        if key == "node" and value not in nodes:
            raise BadInput(f"node {value!r}", f"the nodes on this machine are {', '.join(nodes)}")
        if key == "namespace" and not is_label(value):
            raise BadInput(f"namespace {value!r}", f"must be {LABEL_IN_WORDS}")
        if key == "dns" and value not in _RESOLVERS:
            raise BadInput(f"driver option dns={value}", "must be cilia or docker")
        if key == "isolation" and value not in _ISOLATIONS:
            raise BadInput(f"driver option isolation={value}", "must be project, all or none")
        if key not in _OPTIONS:
            raise BadInput(f"driver option {key}={value}", "unknown option; use node, namespace, dns or isolation")
    return NodeName((options or {}).get("node", nodes[0]))


def check_labels(container: Summary, *, cluster: str, node: NodeName) -> None:
    """Refuse labels that the driver cannot honour."""
    fixed = {NODE_LABEL: node, CLUSTER: cluster}
    for key, value in (container.labels or {}).items():
        if value != fixed.get(key, value):
            raise BadInput(
                f"label {key}={value}",
                f"conflicts with the container's network, which is on {fixed[key]}; remove the label",
            )
        if key == DNS and value not in _RESOLVERS:
            raise BadInput(f"label {key}={value}", "must be cilia or docker")
        if key.startswith(CILIA_PREFIX) and not key.startswith(LABEL) and key not in (*fixed, NAMESPACE, DNS, OWNER):
            raise BadInput(f"label {key}={value}", f"unknown label; use {NAMESPACE}, {DNS}, {OWNER} or {LABEL}KEY")


def endpoint_of(
    container: Summary, network: Network, member: Member, *, image_labels: Mapping[str, str], netns: str
) -> CreateEndpoint:
    """Return the endpoint of a container in one of the driver's networks."""
    labels, defaults = container.labels or {}, {}
    refuse_image_labels(container.name, labels, image_labels)
    if is_from_compose(labels, image_labels):
        defaults[NAMESPACE] = endpoint_name(labels.get(f"{COMPOSE_PREFIX}project", "default"))
        defaults[f"{LABEL}app"] = labels.get(f"{COMPOSE_PREFIX}service", "")
    if namespace := (network.options or {}).get("namespace"):
        defaults[NAMESPACE] = namespace
    request = describe_endpoint(container.name, defaults | labels, netns, image_labels=image_labels)
    return replace(request, attachment=attachment_of(member.endpoint_id), addresses=member.addresses)


def parse_port(protocol: str, host: str, port: str, target: int) -> Port:
    """Validate a published port. ``port`` is as the user wrote it."""
    if protocol not in ("tcp", "udp"):
        raise BadInput(f"published port {target}/{protocol}", "only TCP and UDP can be published")
    first, _, last = (port or "0").partition("-")
    last = last or first
    if not (first.isdecimal() and last.isdecimal() and int(first) <= int(last) <= 0xFFFF):
        raise BadInput(f"published port {target}/{protocol}", f"the host port {port!r} is not a port or a range")
    return Port(protocol, host, int(first), target, int(last) if int(last) > int(first) else 0)


def ports_of(container: Container) -> frozenset[Port]:
    """Return the published ports of a running container."""
    config = container.host_config
    bindings = {key: [("", "")] for key in container.config.exposed_ports or () if config.publish_all_ports}
    bindings |= {
        key: [(b.host_ip, b.host_port) for b in each] for key, each in (config.port_bindings or {}).items() if each
    }
    return frozenset(
        parse_port(key.partition("/")[2] or "tcp", host, port, int(key.partition("/")[0]))
        for key, pairs in bindings.items()
        for host, port in pairs
    )

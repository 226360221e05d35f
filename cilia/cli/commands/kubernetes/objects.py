"""Derives installation settings, such as control-plane nodes, from Kubernetes objects. No I/O."""

from collections.abc import Sequence
from typing import Any, Final, Generic, TypeVar

from msgspec import Struct

from cilia.runtime.errors import BadInput, Unknown

T = TypeVar("T")

CONTROL_PLANE: Final = "node-role.kubernetes.io/control-plane"
MAX_CONTROL_NODES: Final = 3
TAINT: Final = "node.cilium.io/agent-not-ready"
CONDITION: Final = "NetworkUnavailable"


class ApiStruct(Struct, frozen=True, rename="camel"):
    """Base of objects and their parts, in Kubernetes' spelling."""


class Items(ApiStruct, Generic[T], frozen=True):
    """List of objects."""

    items: tuple[T, ...] = ()


class _Metadata(ApiStruct, frozen=True):
    name: str
    labels: dict[str, str] = {}


class _NodeEntry(ApiStruct, frozen=True):
    """A taint, an address or a condition."""

    key: str = ""
    value: str = ""
    effect: str = ""
    type: str = ""
    address: str = ""


class _NodeSpec(ApiStruct, frozen=True):
    taints: tuple[_NodeEntry, ...] = ()
    unschedulable: bool = False


class _NodeStatus(ApiStruct, frozen=True):
    addresses: tuple[_NodeEntry, ...] = ()
    conditions: tuple[_NodeEntry, ...] = ()


class Node(ApiStruct, frozen=True):
    """A Node."""

    metadata: _Metadata
    spec: _NodeSpec = _NodeSpec()
    status: _NodeStatus = _NodeStatus()


class Secret(ApiStruct, frozen=True):
    """A Secret."""

    data: dict[str, bytes]
    metadata: dict[str, Any] = {}


class ConfigMap(ApiStruct, frozen=True):
    """A ConfigMap."""

    data: dict[str, str] = {}


class _Endpoint(ApiStruct, frozen=True):
    addresses: tuple[str, ...]


class _Port(ApiStruct, frozen=True):
    port: int


class EndpointSlice(ApiStruct, frozen=True):
    """An EndpointSlice."""

    endpoints: tuple[_Endpoint, ...] | None = None
    ports: tuple[_Port, ...] | None = None


class _ServiceSpec(ApiStruct, frozen=True, rename={"address": "clusterIP"}):
    address: str
    ports: tuple[_Port, ...]


class Service(ApiStruct, frozen=True):
    """A Service."""

    spec: _ServiceSpec


class _Networks(ApiStruct, frozen=True):
    cidrs: tuple[str, ...]


class ServiceCidr(ApiStruct, frozen=True):
    """A ServiceCIDR."""

    spec: _Networks


def choose_control_plane(nodes: Sequence[Node], named: Sequence[str]) -> list[dict[str, str]]:
    """Return the chart's value ``controlPlane``.

    It lists the named nodes, or else up to three Kubernetes control-plane nodes. If the cluster
    shows no such nodes, up to three of all nodes are used.

    Raises:
        Unknown, BadInput: A node does not exist, or has no IPv4 address.
    """
    by_name = {node.metadata.name: node for node in nodes}
    own = [name for name, node in by_name.items() if CONTROL_PLANE in node.metadata.labels]
    chosen = dict.fromkeys(named or sorted(own or by_name)[:MAX_CONTROL_NODES])
    for name in chosen:
        if name not in by_name:
            raise Unknown("node", name, by_name)
    return [{"name": name, "address": _node_address(by_name[name])} for name in chosen]


def require_ipv4(nodes: Sequence[Node]) -> None:
    """Refuse nodes whose first InternalIP is an IPv6 address, because a server may run on any node.

    Raises:
        BadInput: There is such a node.
    """
    for node in nodes:
        if any(each.type == "InternalIP" for each in node.status.addresses):  # a new node may have none yet
            _node_address(node)


def _node_address(node: Node) -> str:
    """Return the address that the node's pods see as ``hostIP``."""
    found = next((each.address for each in node.status.addresses if each.type == "InternalIP"), "")
    if not found or ":" in found:
        raise BadInput(f"node {node.metadata.name}", f"its first InternalIP is {found!r}; Cilia needs an IPv4 address")
    return found


def api_servers(service: Service, slices: Sequence[EndpointSlice]) -> list[str]:
    """Return the URLs of the API servers, followed by that of the Service ``kubernetes``.

    The Service's URL works only while Cilia does, but stays valid when the servers are replaced.
    """
    found = {
        _server_url(address, port)
        for each in slices
        for endpoint in each.endpoints or ()
        for address in endpoint.addresses
        for port in each.ports or ()
    }
    return [*sorted(found), _server_url(service.spec.address, service.spec.ports[0])] if found else []


def _server_url(address: str, port: _Port) -> str:
    return f"https://[{address}]:{port.port}" if ":" in address else f"https://{address}:{port.port}"


def without_taint(node: Node) -> list[dict[str, str]]:
    """Return the JSON patch that removes Cilia's taints."""
    return _removal_patch("/spec/taints", "key", TAINT, [taint.key for taint in node.spec.taints])


def without_condition(node: Node) -> list[dict[str, str]]:
    """Return the JSON patch that removes the ``NetworkUnavailable`` condition, which Cilia set."""
    return _removal_patch("/status/conditions", "type", CONDITION, [each.type for each in node.status.conditions])


def _removal_patch(path: str, field: str, ours: str, found: Sequence[str]) -> list[dict[str, str]]:
    """Return a patch that removes entries by index, last first. It fails if an entry has moved."""
    places = [f"{path}/{index}" for index, value in enumerate(found) if value == ours]
    return [
        step
        for place in reversed(places)
        for step in ({"op": "test", "path": f"{place}/{field}", "value": ours}, {"op": "remove", "path": place})
    ]

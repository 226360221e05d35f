"""The fields of Kubernetes objects that the commands read, and the patches of Nodes. No I/O."""

from collections.abc import Sequence
from typing import Any, Final, Generic, TypeVar

from msgspec import Struct

T = TypeVar("T")

TAINT: Final = "node.cilium.io/agent-not-ready"
CONDITION: Final = "NetworkUnavailable"


class ApiStruct(Struct, frozen=True, rename="camel"):
    """Base of objects and their parts, in Kubernetes' spelling."""


class Items(ApiStruct, Generic[T], frozen=True):
    """List of objects."""

    items: tuple[T, ...] = ()


class _Metadata(ApiStruct, frozen=True):
    name: str


class _NodeEntry(ApiStruct, frozen=True):
    """A taint, an address or a condition."""

    key: str = ""
    type: str = ""
    address: str = ""


class _NodeSpec(ApiStruct, frozen=True):
    taints: tuple[_NodeEntry, ...] = ()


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


class _Networks(ApiStruct, frozen=True):
    cidrs: tuple[str, ...]


class ServiceCidr(ApiStruct, frozen=True):
    """A ServiceCIDR."""

    spec: _Networks


def ports_on_nodes(slices: Sequence[EndpointSlice], nodes: Sequence[Node]) -> set[int]:
    """Return the ports of the slices that have an endpoint at a node's address."""
    addresses = {each.address for node in nodes for each in node.status.addresses}
    return {
        port.port
        for each in slices
        if any(addresses.intersection(endpoint.addresses) for endpoint in each.endpoints or ())
        for port in each.ports or ()
    }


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

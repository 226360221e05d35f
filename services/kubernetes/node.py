"""Decodes the fields of a Kubernetes Node that this component uses."""

from typing import Any, Final

import msgspec

from services.kubernetes.annotations import warn_of_annotations
from services.kubernetes.api.objects import Metadata, Part


class LabelledMetadata(Metadata, frozen=True):
    """Metadata with labels."""

    labels: dict[str, str] = msgspec.field(default_factory=dict)
    deletion_timestamp: str | None = None


class NodeSpec(Part, frozen=True):
    """Spec of a node."""

    pod_cidrs: tuple[str, ...] = msgspec.field(default=(), name="podCIDRs")
    unschedulable: bool = False
    taints: tuple[dict[str, Any], ...] = ()
    """Taints with all their fields, because a patch replaces the entire list."""


class NodeCondition(Part, frozen=True):
    """Condition of a node, without the times that each heartbeat changes."""

    type: str
    status: str = ""


class NodeAddress(Part, frozen=True):
    """Address of a node."""

    type: str = ""
    address: str = ""


class NodeStatus(Part, frozen=True):
    """Status of a node."""

    conditions: tuple[NodeCondition, ...] = ()
    addresses: tuple[NodeAddress, ...] = ()


class Node(Part, frozen=True):
    """A node."""

    metadata: LabelledMetadata
    spec: NodeSpec = NodeSpec()
    status: NodeStatus = NodeStatus()


class _Annotations(Part, frozen=True):
    annotations: dict[str, msgspec.Raw] | None = None


class _Annotated(Part, frozen=True):
    metadata: _Annotations


_NODE_DECODER: Final = msgspec.json.Decoder(Node)
_ANNOTATED_DECODER: Final = msgspec.json.Decoder(_Annotated)


def read_node(text: msgspec.Raw) -> Node:
    """Read a node. Its annotations are not kept, because they change often and have no effect."""
    warn_of_annotations("Node", _ANNOTATED_DECODER.decode(text).metadata.annotations)
    return _NODE_DECODER.decode(text)

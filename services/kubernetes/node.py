"""Node of Kubernetes, as far as any room cares for it."""

from typing import Any

import msgspec

from services.kubernetes.api.objects import Metadata, Part


class LabelledMetadata(Metadata, frozen=True):
    """Metadata with labels."""

    labels: dict[str, str] = msgspec.field(default_factory=dict)


class NodeSpec(Part, frozen=True):
    """Spec of a node."""

    pod_cidrs: tuple[str, ...] = msgspec.field(default=(), name="podCIDRs")
    taints: tuple[dict[str, Any], ...] = ()
    """Taints with all their fields: they are written back as a whole."""


class NodeCondition(Part, frozen=True):
    """Condition of a node, without the times that each heartbeat changes."""

    type: str
    status: str = ""


class NodeStatus(Part, frozen=True):
    """Status of a node."""

    conditions: tuple[NodeCondition, ...] = ()


class Node(Part, frozen=True):
    """A node."""

    metadata: LabelledMetadata
    spec: NodeSpec = NodeSpec()
    status: NodeStatus = NodeStatus()


read_node = msgspec.json.Decoder(Node).decode

"""Node of Kubernetes, as far as any room cares for it."""

import msgspec

from services.kubernetes.api.objects import Metadata, Part


class LabelledMetadata(Metadata, frozen=True):
    """Metadata with labels."""

    labels: dict[str, str] = msgspec.field(default_factory=dict)


class NodeSpec(Part, frozen=True):
    """Spec of a node."""

    pod_cidrs: tuple[str, ...] = msgspec.field(default=(), name="podCIDRs")


class Node(Part, frozen=True):
    """A node."""

    metadata: LabelledMetadata
    spec: NodeSpec = NodeSpec()


read_node = msgspec.json.Decoder(Node).decode

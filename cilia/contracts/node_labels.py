"""The labels that node selectors match.

Every agent receives every node's record, so that record has only a few labels, to keep it small.
All labels of a Kubernetes Node are stored separately, and only the control-plane components read
them.
"""

from typing import Final

from msgspec import Struct

from cilia.contracts.tables import Node

HOSTNAME_LABEL: Final = "kubernetes.io/hostname"
OS_LABEL: Final = "kubernetes.io/os"


class NodeLabels(Struct, frozen=True, omit_defaults=True):
    """All labels of a Kubernetes Node, under ``<root>/ipam/labels/<node>``. Writer: ipam."""

    labels: dict[str, str]
    external_ips: tuple[str, ...] = ()
    """With node IPAM: the Node's addresses of the type ``ExternalIP``."""
    is_departing: bool = False
    """With node IPAM: the Node is being deleted, or the cluster autoscaler is about to do that."""


def selectable_labels(node: Node, stored: NodeLabels | None) -> dict[str, str] | None:
    """Return a node's labels for selectors; None while those of its Kubernetes Node are unknown.

    Outside Kubernetes, a node gets the two labels that manifests most often rely on.
    """
    own = dict(label.partition("=")[::2] for label in node.labels)
    if not node.in_kubernetes:
        return {HOSTNAME_LABEL: node.name, OS_LABEL: "linux", **own}
    return own | stored.labels if stored else None

"""The Node taint and condition that keep pods off a node until its network is ready. No I/O."""

from datetime import datetime
from typing import Final

from services.kubernetes.node import Node, NodeCondition

TAINT: Final = "node.cilium.io/agent-not-ready"
NETWORK_AVAILABLE: Final = NodeCondition("NetworkUnavailable", "False")

Patch = dict[str, object]


def is_tainted(node: Node) -> bool:
    """Tell whether a node has our taint, with whichever effect."""
    return any(taint.get("key") == TAINT for taint in node.spec.taints)


def has_network(node: Node) -> bool:
    """Tell whether a node's condition says that its network is there."""
    return NETWORK_AVAILABLE in node.status.conditions


def without_taint(node: Node) -> Patch:
    """Return the merge patch that leaves a node the taints of others."""
    return {"spec": {"taints": [taint for taint in node.spec.taints if taint.get("key") != TAINT]}}


def with_taint(node: Node) -> Patch:
    """Return the merge patch that keeps new pods away; those that run there stay."""
    return {"spec": {"taints": [*node.spec.taints, {"key": TAINT, "value": "true", "effect": "NoSchedule"}]}}


def with_network(now: datetime) -> Patch:
    """Return the strategic patch of a node's status that says that its network is there."""
    times = dict.fromkeys(("lastTransitionTime", "lastHeartbeatTime"), now.strftime("%Y-%m-%dT%H:%M:%SZ"))
    words = {"reason": "CiliaIsUp", "message": "Cilia's agent is ready on this node"}
    condition = {"type": NETWORK_AVAILABLE.type, "status": NETWORK_AVAILABLE.status, **words, **times}
    return {"status": {"conditions": [condition]}}

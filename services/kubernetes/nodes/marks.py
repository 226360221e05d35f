"""The Node taint and condition that keep pods off a node until its network is ready. No I/O."""

from datetime import datetime
from typing import Final

from services.kubernetes.node import Node, NodeCondition

TAINT: Final = "node.cilium.io/agent-not-ready"
NETWORK_AVAILABLE: Final = NodeCondition("NetworkUnavailable", "False")

Patch = dict[str, object]


def is_tainted(node: Node) -> bool:
    """Return True if a node has the ``agent-not-ready`` taint, with any effect."""
    return any(taint.get("key") == TAINT for taint in node.spec.taints)


def has_network(node: Node) -> bool:
    """Return True if a node has the condition ``NetworkUnavailable=False``."""
    return NETWORK_AVAILABLE in node.status.conditions


def without_taint(node: Node) -> Patch:
    """Return the merge patch that removes the ``agent-not-ready`` taint and keeps all others."""
    return {"spec": {"taints": [taint for taint in node.spec.taints if taint.get("key") != TAINT]}}


def with_taint(node: Node) -> Patch:
    """Return the merge patch that adds the taint with ``NoSchedule``, which evicts no pod."""
    return {"spec": {"taints": [*node.spec.taints, {"key": TAINT, "value": "true", "effect": "NoSchedule"}]}}


def with_network(now: datetime) -> Patch:
    """Return the strategic merge patch that sets ``NetworkUnavailable=False`` in a node's
    status.
    """
    times = dict.fromkeys(("lastTransitionTime", "lastHeartbeatTime"), now.strftime("%Y-%m-%dT%H:%M:%SZ"))
    words = {"reason": "CiliaIsUp", "message": "Cilia's agent is ready on this node"}
    condition = {"type": NETWORK_AVAILABLE.type, "status": NETWORK_AVAILABLE.status, **words, **times}
    return {"status": {"conditions": [condition]}}

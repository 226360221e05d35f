"""Rate-limits HTTP flow events, in the same way as the BPF programs limit packet events
(bpf/lib/trace/budget.h). No I/O.
"""

from typing import Final

from cilia.envoy.access_log import Action, RequestHead

BURST_SECONDS: Final = 4
FLOWS_PER_REQUEST: Final = 2


class RequestBudget:
    """Token buckets for each local pod address, direction and action, and for the node.

    Allowed requests have separate buckets, so that a flood of them hides no denial.

    Args:
        pod_rate: Flows per second; 0 turns off both limits.
        node_rate: Flows per second, of pods that have used half of their burst; 0 is no limit.
    """

    def __init__(self, pod_rate: int, node_rate: int) -> None:
        self._pod_rate, self._node_rate = pod_rate / FLOWS_PER_REQUEST, node_rate / FLOWS_PER_REQUEST
        self._pod_spent: dict[tuple[str, bool, Action], float] = {}
        self._node_spent = dict.fromkeys(Action, 0.0)
        self._refilled = 0.0

    def refill(self, now_seconds: float) -> None:
        """Add the credit for the time since the last refill, and forget full buckets."""
        elapsed, self._refilled = now_seconds - self._refilled, now_seconds
        pod, node = elapsed * self._pod_rate, elapsed * self._node_rate
        self._pod_spent = {key: spent - pod for key, spent in self._pod_spent.items() if spent > pod}
        self._node_spent = {key: max(spent - node, 0) for key, spent in self._node_spent.items()}

    def take(self, head: RequestHead, wanted: int) -> int:
        """Return how many of some similar requests may become flows."""
        if not self._pod_rate:
            return wanted
        ends = head.connection
        key = ends.client if ends.egress else ends.server, ends.egress, head.action
        spent, burst = self._pod_spent.get(key, 0), self._pod_rate * BURST_SECONDS
        node_credit = self._node_rate * BURST_SECONDS - self._node_spent[head.action] if self._node_rate else burst
        granted = int(min(wanted, burst - spent, max(node_credit, burst / 2 - spent)))
        self._pod_spent[key] = spent + granted
        self._node_spent[head.action] += min(granted, node_credit)
        return granted

"""The host firewall's metric, which every agent exports."""

from collections.abc import Callable

from cilia.contracts.host_policy import HostState
from cilia.runtime.diagnostics.metrics import Metrics


def register_state(metrics: Metrics, read: Callable[[], HostState]) -> None:
    """Register the gauge of the node's state."""
    metrics.gauges(
        "cilia_host_firewall_state",
        "1 for the current state of the node's host policy, and 0 for the other states",
        lambda: [({"state": each.value}, int(each is read())) for each in HostState if each is not HostState.UNKNOWN],
    )

"""Decides from health check results when a Service backend becomes healthy or unhealthy. No I/O.

A node disputes a backend's published state only after it has itself counted ``rise`` successes or
``fall`` failures. The state therefore does not change when an agent restarts, or when another node
takes over the health check.
"""

from dataclasses import dataclass
from socket import IPPROTO_TCP
from typing import Final, NamedTuple

from cilia.contracts.services import BackendKey, BackendState, HealthCheck
from services.agent.core.balancer.directory import ServiceView

HEALTH_BY_STATE: Final = {BackendState.ACTIVE: True, BackendState.TERMINATING: True, BackendState.QUARANTINED: False}
"""Backend states that are checked, and whether each state counts as passing."""


class Target(NamedTuple):
    """A backend and its check settings. Counting restarts when any field changes."""

    backend: BackendKey
    port: int
    check: HealthCheck
    pod: str = ""
    absent_node: str = ""
    """The backend's node, if this node checks on behalf of that node's absent agent."""


@dataclass(slots=True)
class CheckResults:
    """Results of one target's checks."""

    passes_in_table: bool
    passes: bool | None = None
    """None until enough consecutive results agree."""
    streak: int = 0
    """Number of consecutive equal results: positive for passes, negative for failures."""

    def record_result(self, check: HealthCheck, *, has_passed: bool) -> None:
        """Record the result of one check."""
        self.streak = max(self.streak, 0) + 1 if has_passed else min(self.streak, 0) - 1
        if abs(self.streak) >= (check.rise if has_passed else check.fall):
            self.passes = has_passed

    @property
    def needs_report(self) -> bool:
        """Whether the measured health differs from the backends table."""
        return self.passes not in (None, self.passes_in_table)


def targets_of(view: ServiceView | None, node: str) -> dict[Target, bool]:
    """Return the Service's backends that a node checks, and whether the table lists each as
    passing.
    """
    if view is None or (check := view.service.balancing.check) is None:
        return {}
    targets = {}
    for key, backend in view.backends.items():
        if backend.checker == node and backend.state in HEALTH_BY_STATE:
            served = zip(view.service.ports, key.ports, strict=False)
            of_tcp = (number for port, number in served if number and port.protocol == IPPROTO_TCP)
            if number := check.port or next(of_tcp, 0):
                absent_node = "" if backend.node == node else backend.node
                targets[Target(key, number, check, backend.pod, absent_node)] = HEALTH_BY_STATE[backend.state]
    return targets

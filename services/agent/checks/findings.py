"""Counts health check results and compares them with each backend's published state. No I/O.

A node reaches no conclusion about a backend until it has counted ``rise`` or ``fall`` results
itself. A restart, or reassigning the check to another node, therefore does not change the state.
"""

from dataclasses import dataclass
from socket import IPPROTO_TCP
from typing import Final, NamedTuple

from cilia.contracts.services import BackendKey, BackendState, HealthCheck
from services.agent.balancer.directory import ServiceView

PASSES: Final = {BackendState.ACTIVE: True, BackendState.TERMINATING: True, BackendState.QUARANTINED: False}
"""States in which backends are checked, and what each says of the checks."""


class Target(NamedTuple):
    """A backend, and how it is checked; counting begins anew when any of this changes."""

    backend: BackendKey
    port: int
    check: HealthCheck
    pod: str = ""
    absent_node: str = ""
    """Node of the backend, if the checker only stands in for its agent."""


@dataclass(slots=True)
class Finding:
    """Results of one target's checks."""

    passes_in_table: bool
    passes: bool | None = None
    """None: too few results in a row agree so far."""
    streak: int = 0
    """Latest results that agree: passes above 0, failures below."""

    def count(self, check: HealthCheck, *, has_passed: bool) -> None:
        """Take one more result."""
        self.streak = max(self.streak, 0) + 1 if has_passed else min(self.streak, 0) - 1
        if abs(self.streak) >= (check.rise if has_passed else check.fall):
            self.passes = has_passed

    @property
    def is_news(self) -> bool:
        """Tell whether the table says otherwise."""
        return self.passes not in (None, self.passes_in_table)


def targets_of(view: ServiceView | None, node: str) -> dict[Target, bool]:
    """Return what a node checks of a service, and whether the table has each as passing."""
    if view is None or (check := view.service.balancing.check) is None:
        return {}
    targets = {}
    for key, backend in view.backends.items():
        if backend.checker == node and backend.state in PASSES:
            served = zip(view.service.ports, key.ports, strict=False)
            of_tcp = (number for port, number in served if number and port.protocol == IPPROTO_TCP)
            if number := check.port or next(of_tcp, 0):
                absent_node = "" if backend.node == node else backend.node
                targets[Target(key, number, check, backend.pod, absent_node)] = PASSES[backend.state]
    return targets

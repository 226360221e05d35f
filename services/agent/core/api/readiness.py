"""Decides whether the agent's pod is ready, which paces a rolling update."""

from collections.abc import Sequence

from services.agent.base.subsystem import Subsystem


class Readiness:
    """Responds to ``/healthz?rollout``.

    A ready agent stays ready. The DaemonSet controller replaces all unready old pods together, so a
    restart of the control plane would otherwise give an untested release to every node.
    """

    def __init__(self, subsystems: Sequence[Subsystem]) -> None:
        self._subsystems = subsystems
        self._is_ready = False

    def why_unready(self) -> str:
        """Return why the agent has not become ready yet, or an empty string."""
        if self._is_ready:
            return ""
        errors = [error for each in self._subsystems for error in each.errors() if error]
        reason = "; ".join(errors or filter(None, (each.why_unproven() for each in self._subsystems)))
        self._is_ready = not reason
        return reason

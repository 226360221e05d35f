"""Decides when to apply changes in batches, which cost less CPU time per change. No I/O."""

from typing import Final

CALM_PER_SECOND: Final = 20
BURST: Final = 100
PAUSE_SECONDS: Final = 0.2


class Churn:
    """A leaky bucket of changes. Only a sustained rate above CALM_PER_SECOND causes pauses."""

    def __init__(self) -> None:
        self._level = self._at = 0.0

    def pause_after(self, changes: int, now: float) -> float:
        """Count changes, and return the seconds for which further ones should be collected."""
        drained = max(0.0, self._level - (now - self._at) * CALM_PER_SECOND)
        self._level, self._at = min(drained + changes, BURST + CALM_PER_SECOND), now
        return PAUSE_SECONDS if self._level > BURST else 0.0

"""Limits how long ``cilia status`` warns of an event that is over. Metrics keep the totals."""

import time
from collections.abc import Callable
from math import inf
from typing import Final

RECENT_SECONDS: Final = 30
"""Short enough that a warning ends within a minute, even if status comes from a heartbeat."""


class LastEvent:
    """The time of the latest event of one kind."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._time = -inf

    def record(self) -> None:
        """Record that the event has just happened."""
        self._time = self._clock()

    @property
    def is_recent(self) -> bool:
        """Whether status should still warn of the event."""
        return self._clock() - self._time < RECENT_SECONDS

"""Exponential backoff between retries, with jitter to avoid a thundering herd."""

import asyncio
import random
from collections.abc import Callable
from typing import Final

GROWTH_FACTOR: Final = 2.0
MIN_FRACTION: Final = 0.5
"""Jitter multiplies each delay by a random factor between this value and 1."""


class Backoff:
    """Retry delays that double after each failure, up to a maximum.

    Args:
        first_seconds: First delay, before jitter.
        max_seconds: Maximum delay.
        uniform: Returns a random number between its two arguments.
    """

    def __init__(
        self,
        first_seconds: float,
        max_seconds: float,
        uniform: Callable[[float, float], float] = random.uniform,
    ) -> None:
        self._first = first_seconds
        self._longest = max_seconds
        self._uniform = uniform
        self.failures = 0
        """Attempts that failed since the last success."""

    def next_seconds(self) -> float:
        """Count a failure, and return the delay before the next attempt."""
        full = min(self._longest, self._first * GROWTH_FACTOR ** min(self.failures, 64))
        self.failures += 1
        return full * self._uniform(MIN_FRACTION, 1.0)

    def reset(self) -> None:
        """Return to the first delay. Call this after a successful attempt."""
        self.failures = 0

    async def sleep(self) -> None:
        """Count a failure, and sleep until the next attempt is due."""
        await asyncio.sleep(self.next_seconds())

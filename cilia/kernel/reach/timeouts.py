"""A timeout made of several short timers, so that one stall of a busy machine cannot expire it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

from cilia.runtime.concurrency.lease_timing import next_tick

SLICES: Final = 8
MIN_SECONDS: Final = 0.001
"""Resolution of the event loop's timers."""


@asynccontextmanager
async def sliced_timeout(seconds: float) -> AsyncIterator[None]:
    """Apply a timeout that consists of several short timers in sequence.

    If a busy machine stalls this process, the stall uses up only one timer. A reply that arrived
    during the stall is therefore still accepted.

    Raises:
        TimeoutError: The last timer expired.
    """
    async with asyncio.timeout(None) as bound:
        countdown = _Countdown(seconds, lambda: bound.reschedule(0))
        try:
            yield
        finally:
            countdown.cancel()


class _Countdown:
    """Runs timers that add up to ``seconds`` one after another, and then calls ``end``.

    Concurrent countdowns of the same length share all wake-ups but their last.
    """

    def __init__(self, seconds: float, end: Callable[[], None]) -> None:
        self._slice_seconds = seconds / SLICES
        self._end = end
        self._left = seconds
        self._loop = asyncio.get_running_loop()
        self._schedule()

    def cancel(self) -> None:
        """Stop counting."""
        self._timer.cancel()

    def _schedule(self) -> None:
        now = self._loop.time()
        seconds = min(self._left, next_tick(now, self._slice_seconds) - now) if self._left > MIN_SECONDS else self._left
        self._left -= seconds
        self._timer = self._loop.call_later(seconds, self._tick)

    def _tick(self) -> None:
        if self._left:
            self._schedule()
        else:
            self._end()

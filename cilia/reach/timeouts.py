"""A timeout made of several short timers, so that one stall of a busy machine cannot expire it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

SLICES: Final = 8


@asynccontextmanager
async def sliced_timeout(seconds: float) -> AsyncIterator[None]:
    """Apply a timeout that consists of several short timers in sequence.

    If a busy machine stalls this process, the stall uses up only one timer. A reply that arrived
    during the stall is therefore still accepted.

    Raises:
        TimeoutError: The last timer expired.
    """
    async with asyncio.timeout(None) as bound:
        countdown = _Countdown(seconds / SLICES, lambda: bound.reschedule(0))
        try:
            yield
        finally:
            countdown.cancel()


class _Countdown:
    """Runs SLICES timers one after another, and then calls ``end``."""

    def __init__(self, slice_seconds: float, end: Callable[[], None]) -> None:
        self._slice_seconds = slice_seconds
        self._end = end
        self._left = SLICES
        self._schedule()

    def cancel(self) -> None:
        """Stop counting."""
        self._timer.cancel()

    def _schedule(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._slice_seconds, self._tick)

    def _tick(self) -> None:
        self._left -= 1
        if self._left:
            self._schedule()
        else:
            self._end()

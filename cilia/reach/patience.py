"""A timeout counted in short waits, so that stalls of a busy machine do not use it up."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

SLICES: Final = 8


@asynccontextmanager
async def patience(seconds: float) -> AsyncIterator[None]:
    """Bound the block's time, as a sum of short waits.

    On a busy machine this process may not run for a while; an answer that has arrived meanwhile is
    not late.

    Raises:
        TimeoutError: The time is up.
    """
    async with asyncio.timeout(None) as bound:
        countdown = _Countdown(seconds / SLICES, lambda: bound.reschedule(0))
        try:
            yield
        finally:
            countdown.cancel()


class _Countdown:
    """Timer of several short waits."""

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

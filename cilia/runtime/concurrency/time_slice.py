"""Makes long-running work yield to the event loop regularly, so that other tasks can run."""

import asyncio
import time
from collections.abc import Callable, Generator, Iterable
from typing import Any, Final, TypeAlias, TypeVar

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
"""A long computation, as a generator that yields wherever it may pause and returns its result."""

SLICE_SECONDS: Final = 0.02
"""Time slice after which long-running work yields to the event loop."""
SHORT_SLICE_SECONDS: Final = 0.001
"""For work beside urgent requests, which wait for one slice at each of their dozens of steps."""


class TimeSlice:
    """Measures how long a task has run without yielding to the event loop.

    Args:
        clock: Returns monotonic time in seconds.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic, *, is_short: bool = False) -> None:
        self._is_short = is_short
        self._clock = clock
        self._since = clock()

    @property
    def is_due(self) -> bool:
        """Whether the task has used up its time slice."""
        return self._clock() - self._since > (SHORT_SLICE_SECONDS if self._is_short else SLICE_SECONDS)

    async def maybe_yield(self) -> None:
        """Yield to the event loop if the time slice is used up. Call this after each item."""
        if self.is_due:
            await asyncio.sleep(0)
            self._since = self._clock()


async def run_sliced(work: Steps[T], *, is_short: bool = False) -> T:
    """Run a computation to its end, and yield to the event loop after each time slice."""
    time_slice = TimeSlice(is_short=is_short)
    while True:
        try:
            next(work)
        except StopIteration as end:
            found: T = end.value
            return found
        if time_slice.is_due:
            await time_slice.maybe_yield()


def run_sync(work: Steps[T]) -> T:
    """Run a computation to its end, without yielding to the event loop."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            found: T = end.value
            return found


def collect(items: Iterable[T]) -> Steps[list[T]]:
    """Collect the items of a slow iterator into a list, one item per step."""
    found = []
    for item in items:
        found.append(item)
        yield
    return found


def drain(groups: dict[Any, Any]) -> Steps[None]:
    """Empty a dict of large values, which would take too long to free all at once."""
    while groups:
        groups.popitem()
        yield

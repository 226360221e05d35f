"""Makes long-running work yield to the event loop regularly, so that other tasks can run."""

import asyncio
import time
from collections.abc import Callable, Generator, Iterable
from typing import Any, Final, TypeAlias, TypeVar

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
"""Work that may pause wherever it yields, and returns what it found."""

TURN_SECONDS: Final = 0.02
"""Time that a loop goes on without a pause."""


class Pace:
    """Pace of one piece of work, from now on.

    Args:
        clock: Seconds of a monotonic clock.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._since = clock()

    @property
    def is_due(self) -> bool:
        """Whether the work has used up its turn."""
        return self._clock() - self._since > TURN_SECONDS

    async def keep(self) -> None:
        """Pause for a moment if the last pause is long ago; ask after each item."""
        if self.is_due:
            await asyncio.sleep(0)
            self._since = self._clock()


async def in_steps(work: Steps[T]) -> T:
    """Do work that may pause, at a pace that leaves room for others."""
    pace = Pace()
    while True:
        try:
            next(work)
        except StopIteration as end:
            found: T = end.value
            return found
        if pace.is_due:
            await pace.keep()


def at_once(work: Steps[T]) -> T:
    """Do work that may pause, without pausing."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            found: T = end.value
            return found


def collect(items: Iterable[T]) -> Steps[list[T]]:
    """Return the items of a slow iterator."""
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

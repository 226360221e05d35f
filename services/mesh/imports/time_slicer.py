"""Keeps the mesh component responsive while it imports data from many remote clusters.

Each remote cluster has its own import task. The tasks take turns, so that only one piece of
CPU-heavy work runs per iteration of the event loop. Otherwise, an iteration with 255 clusters would
take seconds, and this replica would lose its leadership.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Final, TypeVar

from cilia.runtime.concurrency.time_slice import Steps

T = TypeVar("T")

FREE_SECONDS: Final = 0.0005
"""CPU time that a job may use without queueing. It is enough for a few changes."""
SLICE_SECONDS: Final = 0.005


class TimeSlicer:
    """Runs one time slice of a long job per iteration of the event loop, in FIFO order."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._queue = asyncio.Lock()

    async def run_job(self, work: Steps[T]) -> T:
        """Run a job in time slices, and return its result."""
        try:
            self._run_slice(work, FREE_SECONDS)
            while True:
                async with self._queue:
                    await asyncio.sleep(0)
                    self._run_slice(work, SLICE_SECONDS)
        except StopIteration as end:
            found: T = end.value
            return found
        finally:
            work.close()

    def _run_slice(self, work: Steps[T], seconds: float) -> None:
        until = self._clock() + seconds
        next(work)
        while self._clock() < until:
            next(work)

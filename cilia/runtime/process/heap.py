"""Keeps the pauses of Python's garbage collector short, whatever the size of the heap.

A full collection scans the whole heap, which takes seconds in a large cluster. After a slow
collection, the remaining objects are frozen (``gc.freeze``), so that later collections skip them.

Reference counting still frees frozen objects, but frozen reference cycles leak. Large data
structures must therefore have no cycles. To limit such leaks, the whole heap is scanned again once
it has grown to twice its steady size.
"""

import gc
import sys
import time
from collections.abc import Callable, Mapping
from typing import Final

SLOW_GC_SECONDS: Final = 0.015
"""CPU time of a full collection above which its survivors are frozen."""
SETTLE_SECONDS: Final = 1800.0
"""Time after startup, and after each unfreezing, in which heap growth does not count as a leak."""
OLDEST_GENERATION: Final = 2


class Freezer:
    """A callback for ``gc.callbacks`` that freezes and unfreezes the heap."""

    def __init__(
        self, clock: Callable[[], float] = time.monotonic, cpu_clock: Callable[[], float] = time.thread_time
    ) -> None:
        self._clock, self._cpu_clock = clock, cpu_clock
        self._settled_at = clock() + SETTLE_SECONDS
        self._settled_blocks = sys.getallocatedblocks()
        self._began = 0.0

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        """Handle the start or the end of a collection."""
        if info["generation"] != OLDEST_GENERATION:
            return
        if phase == "start":
            self._began = self._cpu_clock()
        elif self._cpu_clock() - self._began > SLOW_GC_SECONDS:
            self._freeze()

    def _freeze(self) -> None:
        blocks, now = sys.getallocatedblocks(), self._clock()
        if now < self._settled_at:
            self._settled_blocks = blocks
        if blocks > 2 * self._settled_blocks:
            self._settled_at = now + SETTLE_SECONDS
            gc.unfreeze()
        else:
            gc.freeze()


def free_frozen_garbage() -> None:
    """Free the caches of a stopped component, which the collector skips if they were frozen."""
    gc.unfreeze()
    gc.collect()
    gc.freeze()


def limit_gc_stalls() -> None:
    """Configure the collector of this process. Call it after the imports."""
    gc.freeze()
    young, middle, _ = gc.get_threshold()
    # Python still waits until the oldest generation has grown by a quarter, so each full collection
    # takes only a little longer than the previous one.
    gc.set_threshold(young, middle, 1)
    if not any(isinstance(callback, Freezer) for callback in gc.callbacks):
        gc.callbacks.append(Freezer())

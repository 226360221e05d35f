"""Runs the phases of the scale benchmark. If one fails, the results of the others are kept."""

import asyncio
import re
import sys
import time
import traceback
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from bench.report import Figure, summarize
from cilia.runtime.concurrency.cancellation import cancel_all

Figures = AsyncIterator[Figure]
PHASE_SECONDS: Final = 240.0
MIN_AVAILABLE_MB: Final = 1500
"""The run ends when the machine has less memory left, before the kernel kills a process."""


def figure(name: str, unit: str, samples: float | Sequence[float], note: str = "") -> Figure:
    """Return a measured figure of this benchmark."""
    return replace(summarize(f"scale.{name}", unit, samples if isinstance(samples, Sequence) else [samples]), note=note)


def computed(name: str, unit: str, samples: float | Sequence[float], formula: str) -> Figure:
    """Return a figure that is marked as not measured."""
    return figure(name, unit, samples, f"COMPUTED: {formula}")


def say(text: str) -> None:
    """Print progress to standard error."""
    print(text, file=sys.stderr, flush=True)


def available_mb() -> float:
    """Return the memory that the machine has left."""
    return int(re.findall(r"MemAvailable:\s+(\d+)", Path("/proc/meminfo").read_text())[0]) * 1024 / 1e6


class Phases:
    """The phases so far. ``emit`` gets each figure as soon as it is measured."""

    def __init__(self, emit: Callable[[Figure], None]) -> None:
        self._emit = emit
        self._starts: list[tuple[float, str]] = []
        self.failed: list[str] = []

    async def run(self, name: str, figures: Figures, timeout_seconds: float = PHASE_SECONDS) -> bool:
        """Run a phase, and return whether it succeeded. A failure is a figure too."""
        began = time.monotonic()
        self._starts.append((began, name))
        try:
            async with asyncio.timeout(timeout_seconds):
                async for each in figures:
                    self._emit(each)
        except Exception as error:
            traceback.print_exc()
            self.failed.append(name)
            self._emit(figure(f"failed.{name}", "phase", 1, repr(error)[:300]))
        now, outcome = time.monotonic(), "FAILED" if name in self.failed else "done"
        say(f"[{now - self._starts[0][0]:4.0f} s] {name}: {outcome} after {now - began:.1f} s")
        return name not in self.failed

    async def within_memory(self, work: Coroutine[object, object, None], last: Figures) -> None:
        """Run ``work``. If memory runs low, cancel it, and report ``last`` and a failure."""
        task = asyncio.create_task(work)
        try:
            while (left := available_mb()) >= MIN_AVAILABLE_MB:
                if (await asyncio.wait([task], timeout=0.5))[0]:
                    return task.result()
            self.failed.append("low_memory")
            self._emit(figure("failed.low_memory", "phase", 1, f"only {left:.0f} MB are available"))
            await self.run("last_figures", last)
        finally:
            await cancel_all(task)

    def name_at(self, moment: float) -> str:
        """Return the phase that was running at a time of the monotonic clock."""
        return max((each for each in self._starts if each[0] <= moment), default=self._starts[0])[1]

"""Runs the phases of the scale benchmark. If one fails, the results of the others are kept."""

import asyncio
import sys
import time
import traceback
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final

from msgspec.structs import replace

from bench.report import Figure, summarize

Figures = AsyncIterator[Figure]
PHASE_SECONDS: Final = 240.0


def figure(name: str, unit: str, samples: float | Sequence[float], note: str = "") -> Figure:
    """Return a measured figure of this benchmark."""
    return replace(summarize(f"scale.{name}", unit, samples if isinstance(samples, Sequence) else [samples]), note=note)


def computed(name: str, unit: str, samples: float | Sequence[float], formula: str) -> Figure:
    """Return a figure that is marked as not measured."""
    return figure(name, unit, samples, f"COMPUTED: {formula}")


def say(text: str) -> None:
    """Print progress to standard error."""
    print(text, file=sys.stderr, flush=True)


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

    def name_at(self, moment: float) -> str:
        """Return the phase that was running at a time of the monotonic clock."""
        return max((each for each in self._starts if each[0] <= moment), default=self._starts[0])[1]

"""Drift subsystem: runs the loops that detect drift, and the reporter."""

import asyncio
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from cilia.contracts.agent import LoopName, LoopStatus
from cilia.diagnostics.metrics import Metrics
from cilia.process.lifecycle import Loop
from services.agent.drift.loop import DriftLoop, Look, Sleep
from services.agent.drift.reporter import DriftReporter
from services.agent.subsystem import Subsystem


class LookGroup(NamedTuple):
    """Looks that follow each other, by the noun for what they read."""

    looks: Mapping[str, Look]
    seconds: float
    """Pause between two rounds of the group."""
    sleep: Sleep = asyncio.sleep
    """Pauses; may end sooner, when there is news."""


class DriftSubsystem(Subsystem):
    """Loops that look for drift, one for each group of looks: a long look delays no other group."""

    def __init__(self, reporter: DriftReporter, groups: Mapping[str, LookGroup]) -> None:
        self.reporter = reporter
        self._loops = {
            name: DriftLoop(group.looks, reporter, seconds=group.seconds, sleep=group.sleep)
            for name, group in groups.items()
        }

    def loops(self) -> dict[str, Loop]:
        """Return the loops that look, and the one that publishes reports."""
        loops: dict[str, Loop] = {f"{group} drift": loop.run for group, loop in self._loops.items()}
        return loops | {"drift reports": self.reporter.run}

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the number of looks, and the latest difference."""
        counters = self.reporter.counters
        yield LoopStatus(LoopName.DRIFT, counters.looks, 0, counters.foreign, self.reporter.last)

    def errors(self) -> Iterable[str]:
        """Return the checks and repairs that keep failing."""
        return [error for loop in self._loops.values() for error in loop.errors.values()]

    def measure(self, metrics: Metrics) -> None:
        """Show the counters of drift."""
        metrics.count("drift", self.reporter.counters)

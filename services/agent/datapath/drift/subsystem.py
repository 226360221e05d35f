"""Drift subsystem: runs the loops that detect, repair and report external changes to Cilia's BPF
maps, programs, links and routes.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from cilia.contracts.agent import LoopName, LoopStatus
from cilia.diagnostics.metrics import Metrics
from cilia.process.lifecycle import Loop
from services.agent.datapath.drift.loop import DriftLoop, Look, Sleep
from services.agent.datapath.drift.reporter import DriftReporter
from services.agent.subsystem import Subsystem


class LookGroup(NamedTuple):
    """Drift checks that run in sequence, keyed by the name of the state that each reads."""

    looks: Mapping[str, Look]
    seconds: float
    """Interval between two rounds of the group."""
    sleep: Sleep = asyncio.sleep
    """Waits between rounds. It may return early when the kernel reports a change."""


class DriftSubsystem(Subsystem):
    """Runs one loop for each group of checks, so that a slow check does not delay other groups."""

    def __init__(self, reporter: DriftReporter, groups: Mapping[str, LookGroup]) -> None:
        self.reporter = reporter
        self._loops = {
            name: DriftLoop(group.looks, reporter, seconds=group.seconds, sleep=group.sleep)
            for name, group in groups.items()
        }

    def loops(self) -> dict[str, Loop]:
        """Return the loops that check for drift, and the loop that publishes reports."""
        loops: dict[str, Loop] = {f"{group} drift": loop.run for group, loop in self._loops.items()}
        return loops | {"drift reports": self.reporter.run}

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the number of checks, and the latest difference."""
        counters = self.reporter.counters
        yield LoopStatus(LoopName.DRIFT, counters.looks, 0, counters.foreign, self.reporter.last)

    def errors(self) -> Iterable[str]:
        """Return the checks and repairs that keep failing."""
        return [error for loop in self._loops.values() for error in loop.errors.values()]

    def measure(self, metrics: Metrics) -> None:
        """Register the drift counters."""
        metrics.count("drift", self.reporter.counters)

"""Drift subsystem: runs the loops that detect, repair and report external changes to Cilia's BPF
maps, programs, links and routes.
"""

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

from cilia.bus import Bus
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.drift.loop import DriftCheck, DriftLoop, Sleep
from services.agent.base.datapath.drift.reporter import DriftReporter
from services.agent.base.subsystem import Subsystem


class CheckGroup(NamedTuple):
    """Drift checks that run in sequence, keyed by the name of the state that each reads."""

    checks: dict[str, DriftCheck]
    seconds: float = 0
    """Interval between two rounds of the group; 0 selects ``drift_seconds``."""
    sleep: Sleep = asyncio.sleep
    """Waits between rounds. It may return early when the kernel reports a change."""


class DriftChecks:
    """The drift checks that the subsystems register while they are opened."""

    def __init__(self) -> None:
        self.groups = {"address": CheckGroup({})}

    def add(self, name: str, check: DriftCheck) -> None:
        """Add a check to the loop that most maps share."""
        self.groups["address"].checks[name] = check

    def add_loop(
        self, name: str, checks: dict[str, DriftCheck], sleep: Sleep = asyncio.sleep, seconds: float = 0
    ) -> None:
        """Add checks that need a loop of their own. See :class:`CheckGroup` for the arguments."""
        self.groups[name] = CheckGroup(checks, seconds, sleep)


class DriftSubsystem(Subsystem):
    """Runs one loop for each group of checks, so that a slow check does not delay other groups."""

    def __init__(self, config: Config, bus: Bus, checks: DriftChecks) -> None:
        self.reporter = DriftReporter(bus, config.node)
        self._checks, self._seconds = checks, config.drift_seconds
        self._loops: dict[str, DriftLoop] = {}

    def loops(self) -> dict[str, Loop]:
        """Return the loops that check for drift, and the loop that publishes reports."""
        for name, (checks, seconds, sleep) in self._checks.groups.items():
            self._loops[name] = DriftLoop(checks, self.reporter, seconds=seconds or self._seconds, sleep=sleep)
        loops: dict[str, Loop] = {f"{group} drift": loop.run for group, loop in self._loops.items()}
        return loops | {"drift reports": self.reporter.run}

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the number of checks, and the latest difference."""
        counters, is_quiet = self.reporter.counters, not self.reporter.last_repair.is_recent
        yield LoopStatus(LoopName.DRIFT, counters.looks, 0, counters.foreign, self.reporter.last, is_quiet)

    def errors(self) -> Iterable[str]:
        """Return the checks and repairs that keep failing."""
        return [error for loop in self._loops.values() for error in loop.errors.values()]

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the drift counters."""
        metrics.count("drift", self.reporter.counters)

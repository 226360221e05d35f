"""Periodically detects, repairs and reports drift: kernel state that another process changed.

Such a change to Cilia's maps or programs can bypass policy or block traffic. A check reads the
kernel in a worker thread. Its result is discarded if the agent itself wrote during the read.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final, TypeVar

from cilia.kernel.datapath.errors import DatapathError
from services.agent.base.datapath.drift.reporter import Drift, DriftReporter

log = logging.getLogger(__name__)

K = TypeVar("K")
V = TypeVar("V")
R = TypeVar("R")

ATTEMPTS: Final = 5
RETRY_SECONDS: Final = 5.0
"""Longest interval after a check that failed or found drift."""
MIN_INTERVAL_FACTOR: Final = 10
"""Minimum interval between rounds, as a multiple of the last round's duration.

Reading 100,000 entries takes half a second.
"""

DriftCheck = Callable[[], Awaitable[Iterable[Drift]]]
"""A drift check: reads some kernel state, repairs the differences, and returns them."""
Sleep = Callable[[float], Awaitable[object]]
"""Sleeps for the given number of seconds."""
ENTRIES_PER_CHECK: Final = 4096
"""Entries that one round of a drift loop may read from a table, on average."""
DECODED_PER_CHECK: Final = 256
"""The limit for a check that decodes each entry, which takes much longer."""


def check_interval(drift_seconds: float, *, has_problem: bool) -> float:
    """Return the time until the next check, which is short after a problem."""
    return min(drift_seconds, RETRY_SECONDS) if has_problem else drift_seconds


class DriftLoop:
    """Runs drift checks periodically. The supervisor runs ``run``.

    Args:
        checks: The checks, keyed by the name of the state that each reads.
        seconds: Interval between two rounds of checks.
    """

    def __init__(
        self,
        checks: Mapping[str, DriftCheck],
        reporter: DriftReporter,
        *,
        seconds: float,
        clock: Callable[[], float] = time.monotonic,
        sleep: Sleep = asyncio.sleep,
    ) -> None:
        self._checks = checks
        self._reporter = reporter
        self._seconds = seconds
        self._clock = clock
        self._sleep = sleep
        self._failed: set[str] = set()
        self.errors: dict[str, str] = {}
        """Checks that failed twice in a row, with the reason."""

    async def run(self) -> None:
        """Run a round of checks after each pause, until cancelled."""
        seconds = self._seconds
        while True:
            await self._sleep(seconds)
            began, found = self._clock(), self._reporter.counters.foreign
            await self.check_drift()
            has_problem = bool(self._failed) or self._reporter.counters.foreign != found
            interval = check_interval(self._seconds, has_problem=has_problem)
            seconds = max(interval, (self._clock() - began) * MIN_INTERVAL_FACTOR)

    async def check_drift(self) -> None:
        """Run each check once. A check that fails does not stop the others."""
        for noun, look in self._checks.items():
            try:
                for drift in await look():
                    self._reporter.report(drift)
            except (DatapathError, OSError) as error:
                log.error("failed to check the %s for external changes, will retry: %s", noun, error)
                if noun in self._failed:
                    self.errors[noun] = f"failed to check and repair the {noun}: {error}".partition("\n")[0]
                self._failed.add(noun)
            else:
                self._failed.discard(noun)
                self.errors.pop(noun, None)
        self._reporter.counters.looks += 1


async def read_between_writes(read: Callable[[], Awaitable[R]], writes: Callable[[], int]) -> R | None:
    """Repeat a read until no write by the agent overlaps it; return None after ATTEMPTS tries.

    Args:
        writes: Returns a counter of the agent's writes.
    """
    for _ in range(ATTEMPTS):
        before = writes()
        found = await read()
        if writes() == before:
            return found
    return None


def differences(found: Mapping[K, V], written: Mapping[K, V]) -> dict[K, tuple[V | None, V | None]]:
    """Return (found value, written value) for each key where the two differ."""
    return {
        key: (found.get(key), written.get(key)) for key in {**written, **found} if found.get(key) != written.get(key)
    }


def throttle_check(look: DriftCheck, count_entries: Callable[[], int], per_look: int = ENTRIES_PER_CHECK) -> DriftCheck:
    """Return a check that runs ``look`` once in every ``count_entries() / per_look`` calls.

    This limits the CPU cost: the more entries a table has, the less often it is checked.
    """
    credit = 0

    async def look_if_due() -> Iterable[Drift]:
        nonlocal credit
        credit += per_look
        if credit < count_entries():
            return ()
        found = await look()
        credit = 0  # not after a failure, so that the next call retries
        return found

    return look_if_due

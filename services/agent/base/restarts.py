"""Records which parts of the agent have failed, paces their restarts, and reports them."""

import asyncio
import logging
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop, LoopFailed, supervise
from services.agent.base.subsystem import Subsystem

log = logging.getLogger(__name__)

DELAYS_SECONDS: Final = (0.0, 1.0, 2.0, 5.0)
"""The delay after the first failure in a row, the second, and so on."""
RECOVERY_SECONDS: Final = 30.0
"""A failure that follows another one within this time continues its row."""
WARNING_SECONDS: Final = 600.0


class _Failure(NamedTuple):
    loop: str
    text: str
    in_a_row: int
    at: float
    """On the event loop's clock."""
    unix_seconds: float


class Restarts(Subsystem):
    """The latest failure of each part: the core, a feature, or a loop that restarts alone.

    It outlives a restart of the core. A single failure is a warning, and a row of them is an error.
    """

    def __init__(self) -> None:
        self._latest: dict[str, _Failure] = {}
        self._clock = asyncio.get_running_loop().time

    def record(self, part: str, failure: LoopFailed) -> float:
        """Log and record a failure. Return the delay before the part's loops start again."""
        log.error("restarting %s: %s", part, failure, exc_info=failure)
        now, last = self._clock(), self._latest.get(part)
        in_a_row = last.in_a_row + 1 if last and now - last.at < RECOVERY_SECONDS else 1
        self._latest[part] = _Failure(failure.name, str(failure)[:300], in_a_row, now, time.time())
        return DELAYS_SECONDS[min(in_a_row, len(DELAYS_SECONDS)) - 1]

    async def repeat(self, name: str, loop: Loop) -> None:
        """Run a loop that keeps no state of its own, and start it again whenever it fails."""
        while True:
            try:
                await supervise({name: loop}, stop=asyncio.Event())
            except LoopFailed as failure:
                await asyncio.sleep(self.record(name, failure))

    def errors(self) -> Iterator[str]:
        """Yield the parts that keep failing."""
        for part, each in self._latest.items():
            if self._keeps_failing(each):
                yield f"{part} has restarted {each.in_a_row} times in a row: {each.text}"

    def warnings(self) -> Iterator[str]:
        """Yield the parts that have failed recently, and run again."""
        for part, each in self._latest.items():
            if self._clock() - each.at < WARNING_SECONDS and not self._keeps_failing(each):
                yield f"{part} has restarted: {each.text}; the agent's log has the traceback"

    def why_unproven(self) -> str:
        """Stop a rolling update until every part has run for a while since its failure."""
        recent = (each for each in self._latest.values() if self._clock() - each.at < RECOVERY_SECONDS)
        return next((each.text for each in recent), "")

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the time of each part's failure. A counter would hide the first one."""
        metrics.gauges(
            "cilia_loop_failure_timestamp_seconds",
            "when a part of the agent last restarted, and which loop had failed; 0 if none has",
            lambda: (
                [({"part": part, "loop": each.loop}, each.unix_seconds) for part, each in self._latest.items()]
                or [({"part": "", "loop": ""}, 0)]
            ),
        )

    def _keeps_failing(self, failure: _Failure) -> bool:
        return failure.in_a_row > 1 and self._clock() - failure.at < RECOVERY_SECONDS

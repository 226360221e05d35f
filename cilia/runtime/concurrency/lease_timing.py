"""Decides how quickly a control-plane replica must detect failures. No I/O.

A short leader lease and frequent health probes let a standby replica take over quickly. Without a
standby, they only waste CPU time. On an overloaded machine, they also cause a failover when the
leader is merely slow. In both cases the replica is *relaxed*: it probes rarely and waits longer for
responses.
"""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

STARVED_SECONDS: Final = 30.0
"""A process is starved while its last two stalls are more recent than this."""


def next_tick(now: float, period_seconds: float) -> float:
    """Return the next multiple of a period, skipping one that is less than a tenth of it away.

    Waking up costs more than a probe does. Timers that expire at these times share one wake-up,
    in this process and in the server that they probe.
    """
    return (now / period_seconds + 1.1) // 1 * period_seconds


async def wait_for_tick(period_seconds: float) -> None:
    """Sleep until :func:`next_tick`."""
    now = asyncio.get_running_loop().time()
    await asyncio.sleep(next_tick(now, period_seconds) - now)


class LeaseTiming:
    """Tracks whether a replica has a standby, and whether it is starved of CPU time.

    The replica's election, watches and health checks choose their intervals from this state.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._alone_until = self._starved_until = self._stalled_at = -inf

    @property
    def is_alone(self) -> bool:
        """True while no other process is ready to take over."""
        return self._alone_until == inf

    @is_alone.setter
    def is_alone(self, is_alone: bool) -> None:
        self._alone_until = inf if is_alone else min(self._alone_until, self._clock())

    @property
    def is_starved(self) -> bool:
        """True while this process stalls repeatedly."""
        return self._clock() < self._starved_until

    def record_stall(self) -> None:
        """Record that this process ran much later than it should have."""
        self._starved_until, self._stalled_at = self._stalled_at + STARVED_SECONDS, self._clock()

    def is_relaxed(self, within_seconds: float = 0.0) -> bool:
        """Return True if the process is alone or starved, or was so within the given time."""
        return self._clock() - within_seconds < max(self._alone_until, self._starved_until)

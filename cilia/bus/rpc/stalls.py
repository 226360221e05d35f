"""Detects stalls of this process or of NATS, so that outdated requests can be discarded.

Requests queue up during a stall, such as SIGSTOP, a suspend or a blocked event loop. Their callers
may time out and send the opposite request to another replica, which the old request would then
undo. A late reply from the NATS server reveals a stall. It also marks the end of the queued
requests, because it arrives after them.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Final
from weakref import WeakValueDictionary

from cilia.bus import Bus
from cilia.runtime.concurrency.lease_timing import LeaseTiming, next_tick
from cilia.runtime.errors import Unavailable

TICK_SECONDS: Final = 0.5
STALL_SECONDS: Final = 1.0
"""A tick, including its ping of the server, counts as a stall if it takes longer than this."""
ALONE_PING_SECONDS: Final = 2.0
"""Ping interval of a process without a standby. It can be long, because no other replica can
receive a conflicting request. Stalls of the process itself are still detected at every tick.
"""
PING_TIMEOUT_SECONDS: Final = 15.0

_detectors: "WeakValueDictionary[int, StallDetector]" = WeakValueDictionary()
"""By ``id(bus)``. A bus as the key would never be freed if its callbacks lead to its detector."""


class StallDetector:
    """Detects stalls. ``run`` must run concurrently with the loop that receives messages.

    Args:
        clock: Returns the time in seconds. It must keep running during a stall.
        timing: Receives the stalls, and decides how often the server is pinged.
    """

    def __init__(self, bus: Bus, clock: Callable[[], float], timing: LeaseTiming | None = None) -> None:
        self._bus = bus
        self._clock = clock
        self.timing = timing or LeaseTiming(clock)
        self._answered = self._ticked = clock()
        self._running = asyncio.Lock()
        _detectors[id(bus)] = self

    @classmethod
    def of(cls, bus: Bus, clock: Callable[[], float]) -> "StallDetector":
        """Return the connection's detector. A process without an election gets a new one."""
        if (detector := _detectors.get(id(bus))) is None:
            detector = cls(bus, clock)
            detector.timing.is_alone = True
        return detector

    @property
    def silence(self) -> float:
        """Seconds since the last answered ping was sent."""
        return self._clock() - self._answered

    @property
    def refused(self) -> Collection[str]:
        """Subjects to which the server has denied a subscription."""
        return self._bus.refusals.subscriptions

    def max_delay(self) -> float:
        """Return the longest time by which a stall may have delayed a message that arrives now."""
        return self.silence if self._clock() - self._ticked > STALL_SECONDS else 0.0

    async def run(self) -> None:
        """Detect stalls until cancelled. Of several callers, one at a time does the work."""
        async with self._running:
            while True:
                await self._bus.wait_connected()
                try:
                    await self._tick()
                except Unavailable:
                    await asyncio.sleep(TICK_SECONDS if self._bus.connected else 0)

    async def _tick(self) -> None:
        """Ping the server if that is due, and sleep for the rest of the tick.

        A slow reply counts too, because all later messages reached the server after the ping.
        """
        began = self._clock()
        is_due = began + TICK_SECONDS / 2 >= next_tick(self._answered, ALONE_PING_SECONDS)
        if is_due or self.max_delay() or not self.timing.is_alone:
            await self._bus.flush(timeout=PING_TIMEOUT_SECONDS)
            self._answered = began
        self._ticked = began
        await asyncio.sleep(max(0.0, next_tick(began, TICK_SECONDS) - self._clock()))
        if self._clock() - began > STALL_SECONDS:
            self.timing.record_stall()

"""Detects stalls of this process (SIGSTOP, suspend, a blocked event loop) and of the bus.

Requests queue up in connections during a stall. Their callers may time out and send the opposite
request to another replica, so the old requests must be discarded. An overdue reply from the NATS
server reveals a stall, and arrives after all the queued requests.
"""

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from cilia.bus import Bus
from cilia.errors import Unavailable

TICK_SECONDS: Final = 0.5
PAUSE_SECONDS: Final = 1.0
"""Time without an answer of the server beyond which something was paused."""


class Pauses:
    """Detector of pauses. ``run`` belongs beside the loop that takes messages.

    Args:
        clock: Seconds, which go on in a pause.
    """

    def __init__(self, bus: Bus, clock: Callable[[], float]) -> None:
        self._bus = bus
        self._clock = clock
        self._answered = clock()

    @property
    def silence(self) -> float:
        """Seconds since the server was last asked something that it answered in time."""
        return self._clock() - self._answered

    @property
    def refused(self) -> Collection[str]:
        """Subjects that the server doesn't let this process hear."""
        return self._bus.refusals.subscriptions

    def longest_wait(self) -> float:
        """Return for how long a message that is delivered now may have waited on its way."""
        silence = self.silence
        return silence if silence > PAUSE_SECONDS else 0.0

    async def run(self) -> None:
        """Ask the server now and then, and as soon as it is back, until cancelled."""
        while True:
            await self._bus.wait_connected()
            asked = self._clock()
            try:
                await self._bus.flush(timeout=PAUSE_SECONDS)
                if self._clock() - asked <= PAUSE_SECONDS:
                    self._answered = asked
            except Unavailable:  # asked again soon
                pass
            if self._bus.connected:
                await asyncio.sleep(TICK_SECONDS)

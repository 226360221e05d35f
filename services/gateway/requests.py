"""Passes Envoy's access log to the agent, and makes Envoy log less when requests are many."""

import asyncio
import math
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from cilia.envoy.access_log import FLUSH_MILLISECONDS, MAX_LINE
from cilia.envoy.gateway_link import Requests
from cilia.envoy.gateway_log import ALL, SHARE_KEYS, is_server_error
from services.gateway.envoy import Envoy

FLUSH_SECONDS: Final = FLUSH_MILLISECONDS / 1000
LINES_PER_SECOND: Final = 100
BURST_LINES: Final = 1000
WINDOW_SECONDS: Final = 1.0
READ_BYTES: Final = 64 << 10


class Sampler:
    """Chooses the share of requests to log. No I/O.

    Attributes:
        weight: Envoy should log one in this many requests.
    """

    def __init__(self, now: float) -> None:
        self.weight = self._previous = 1
        self._since, self._lines = now, 0
        self._credit = float(BURST_LINES)

    def count(self, lines: int, now: float) -> int:
        """Count lines and adjust ``weight``. Return the number of requests that each stands for."""
        if now < self._since:  # Envoy may have logged them before the weight rose
            return self._previous
        weight, elapsed = self.weight, now - self._since
        self._lines += lines
        if elapsed >= WINDOW_SECONDS or self._lines > self._credit + WINDOW_SECONDS * LINES_PER_SECOND:
            self._credit = min(max(self._credit + elapsed * LINES_PER_SECOND - self._lines, 0), BURST_LINES)
            load = self._lines / max(elapsed, FLUSH_SECONDS) / LINES_PER_SECOND
            self._since, self._lines = now, 0
            if (load > 1 and not self._credit) or (load < 0.5 and weight > 1):
                self._previous, self.weight = weight, min(math.ceil(weight * load) or 1, ALL // 100)
                if self.weight > weight:
                    self._since += 2 * FLUSH_SECONDS
        return weight


async def forward_requests(envoy: Envoy, send: Callable[[Requests], None]) -> None:
    """Read the log until Envoy ends. ``send`` must not block."""
    samplers = {is_error: Sampler(time.monotonic()) for is_error in SHARE_KEYS}
    in_force, partial = dict.fromkeys(SHARE_KEYS, 1), b""
    while not envoy.output.at_eof():
        with suppress(TimeoutError):
            async with asyncio.timeout(WINDOW_SECONDS if max(in_force.values()) > 1 else None):
                partial = partial[: MAX_LINE + 1] + await envoy.output.read(READ_BYTES)
        *lines, partial = partial.split(b"\n")
        for is_error, sampler in samplers.items():
            own = tuple(line for line in lines if is_server_error(line) is is_error)
            weight = sampler.count(len(own), time.monotonic())
            if own:
                send(Requests(lines=own, weight=min(weight, in_force[is_error])))
            is_changed = sampler.weight != in_force[is_error]
            if is_changed and await envoy.admin.set_runtime(SHARE_KEYS[is_error], ALL // sampler.weight):
                in_force[is_error] = sampler.weight

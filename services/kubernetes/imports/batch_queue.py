"""Work queue of Kubernetes objects to import or to poll for status, processed in batches.

An object's key is queued at most once. Failed keys are retried after a delay.
"""

import asyncio
import heapq
import math
from typing import Final

from cilia.runtime.concurrency.notify import Wakeup

FIRST_BACKOFF_SECONDS: Final = 0.5
MAX_BACKOFF_SECONDS: Final = 16.0


class BatchQueue:
    """The pending keys of one loop, which takes them in batches (rounds).

    Args:
        max_retries: Maximum number of retried keys per round, so that new keys do not wait long.
    """

    def __init__(self, max_retries: int) -> None:
        self._max_retries = max_retries
        self._clock = asyncio.get_running_loop().time
        self._ready: dict[str, None] = {}
        self._pauses: dict[str, float] = {}
        self._due: dict[str, float] = {}
        self._by_time: list[tuple[float, str]] = []
        self._wakeup = Wakeup()

    def add(self, key: str) -> None:
        """Add a key to the next round."""
        self._ready[key] = None
        self._wakeup.set()

    def retry(self, key: str) -> None:
        """Add a key again after a delay, which doubles until :meth:`forget` is called.

        The delay ends at a multiple of its length, so that retried keys share a round. This matters
        because two Services that swap their ports are accepted only together.
        """
        delay = self._pauses[key] = min(2 * self._pauses.get(key, FIRST_BACKOFF_SECONDS / 2), MAX_BACKOFF_SECONDS)
        self._due[key] = math.floor(self._clock() / delay + 1.5) * delay
        heapq.heappush(self._by_time, (self._due[key], key))
        self._wakeup.set()

    def forget(self, key: str) -> None:
        """End the retries of a key."""
        self._pauses.pop(key, None)
        self._due.pop(key, None)

    def take_now(self) -> list[str]:
        """Take the keys that are ready, without waiting."""
        keys, self._ready = [*self._ready], {}
        return keys

    async def take(self) -> list[str]:
        """Wait for keys, and take them."""
        while True:
            for _ in range(self._max_retries):
                if not self._by_time or self._by_time[0][0] > self._clock():
                    break
                due, key = heapq.heappop(self._by_time)
                if self._due.get(key) == due:
                    del self._due[key]
                    self._ready[key] = None
            if self._ready:
                return self.take_now()
            await self._wakeup.wait(self._by_time[0][0] - self._clock() if self._by_time else None)

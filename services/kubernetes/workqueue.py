"""Work queue of object keys, as in client-go. Only one worker processes a key at a time."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.split_dict import SplitDict
from cilia.runtime.errors import Refused, Unavailable
from services.kubernetes.api.errors import Conflict

log = logging.getLogger(__name__)

FIRST_BACKOFF_SECONDS: Final = 0.2
QUIET_SECONDS: Final = 10.0
"""Minimum interval between warnings, because all keys fail while a server is down."""


class WorkQueue:
    """A FIFO queue of keys without duplicates.

    Args:
        name: The word for one object, for log messages.
        look: Reconciles an object, and returns True if it is done. If it returns False or its
            request fails, the key is retried with its own backoff.
    """

    def __init__(self, name: str, look: Callable[[str], Awaitable[bool]], *, max_delay_seconds: float) -> None:
        self._name = name
        self._look = look
        self._max_delay_seconds = max_delay_seconds
        self._loop = asyncio.get_running_loop()
        self._queue: asyncio.Queue[str] = asyncio.Queue()
        self._waiting = SplitDict[str, None]()
        self._taken: set[str] = set()
        self._retries: dict[str, tuple[Backoff, asyncio.TimerHandle]] = {}
        self._scheduled: dict[str, asyncio.TimerHandle] = {}
        self._quiet_until = 0.0

    def add(self, key: str) -> None:
        """Queue a key. If a worker is processing the key, it is processed again afterwards."""
        if key not in self._waiting:
            self._waiting[key] = None
            if key not in self._taken:
                self._queue.put_nowait(key)

    def add_at(self, when: float, key: str) -> None:
        """Queue a key at a time of the event loop's clock, instead of any time given before."""
        if key in self._scheduled:
            self._scheduled[key].cancel()
        self._scheduled[key] = self._loop.call_at(when, self._add_scheduled, key)

    def _add_scheduled(self, key: str) -> None:
        del self._scheduled[key]
        self.add(key)

    async def run(self, workers: int) -> None:
        """Work until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(workers):
                    group.create_task(self._work())
        finally:
            for _, timer in self._retries.values():
                timer.cancel()
            for timer in self._scheduled.values():
                timer.cancel()

    async def _work(self) -> None:
        while True:
            key = await self._queue.get()
            del self._waiting[key]
            self._taken.add(key)
            self._record_result(key, is_done=await self._attempt(key))
            self._taken.remove(key)
            if key in self._waiting:
                self._queue.put_nowait(key)
            await asyncio.sleep(0)

    async def _attempt(self, key: str) -> bool:
        try:
            return await self._look(key)
        except Conflict:  # the cache is outdated, and the watch will deliver the new version
            pass
        except (Unavailable, Refused) as error:
            if self._loop.time() >= self._quiet_until:
                self._quiet_until = self._loop.time() + QUIET_SECONDS
                log.warning("failed to update %s %s, will retry: %s", self._name, key, error)
        return False

    def _record_result(self, key: str, *, is_done: bool) -> None:
        backoff, timer = self._retries.pop(key, (None, None))
        if timer is not None:
            timer.cancel()
        if not is_done:
            backoff = backoff or Backoff(FIRST_BACKOFF_SECONDS, self._max_delay_seconds)
            self._retries[key] = backoff, self._loop.call_later(backoff.next_seconds(), self.add, key)

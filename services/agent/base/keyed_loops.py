"""Runs a changing set of background loops, one per key, under a single supervised asyncio task."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Generic, TypeVar

from cilia.runtime.concurrency.notify import Wakeup

K = TypeVar("K")


class KeyedLoops(Generic[K]):
    """Runs one loop for each active key. If a loop fails, ``run`` fails too."""

    def __init__(self, loop: Callable[[K], Coroutine[object, object, None]]) -> None:
        self._loop = loop
        self._changes: dict[K, bool] = {}
        self._changed = Wakeup()

    def set(self, key: K, *, is_wanted: bool) -> None:
        """Start or stop a key's loop. A loop is restarted only after it has ended."""
        self._changes[key] = is_wanted
        self._changed.set()

    async def run(self) -> None:
        """Start and stop loops until cancelled, which also cancels all running loops."""
        running: dict[K, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                await self._changed.wait()
                changes, self._changes = self._changes, {}
                ending = []
                for key, is_wanted in changes.items():
                    if is_wanted and key not in running:
                        running[key] = group.create_task(self._loop(key))
                    elif not is_wanted and key in running:
                        ending.append(running.pop(key))
                        ending[-1].cancel()
                if ending:
                    await asyncio.wait(ending)

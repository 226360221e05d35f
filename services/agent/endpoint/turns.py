"""Per-pod locks: calls for one pod are serialised, and calls for other pods run concurrently."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary


class Turns:
    """One lock per key, for as long as somebody holds or awaits it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def of(self, key: str) -> AsyncIterator[None]:
        """Hold the turn of a pod for the block."""
        lock = self._locks.setdefault(key, asyncio.Lock())
        async with lock:
            yield

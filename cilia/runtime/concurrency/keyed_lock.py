"""Runs the operations on one object in sequence, and those on different objects concurrently."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from weakref import WeakValueDictionary


class KeyedLock:
    """One lock per key. A lock exists only while a task holds or awaits it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def hold(self, *keys: str) -> AsyncIterator[bool]:
        """Lock these keys for the duration of the block.

        Yields:
            True if another task held one of the locks, and so may have changed its object.
        """
        locks = [self._locks.setdefault(key, asyncio.Lock()) for key in sorted(set(keys))]  # sorted, to avoid deadlock
        waited = any(lock.locked() for lock in locks)
        async with AsyncExitStack() as stack:
            for lock in locks:
                await stack.enter_async_context(lock)
            yield waited

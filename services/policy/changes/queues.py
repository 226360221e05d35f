"""Serialises the requests on this replica that change the same policies.

If they ran concurrently, all but one would conflict and have to retry.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from weakref import WeakValueDictionary


class KeyQueues:
    """One lock per policy key. A lock exists only while a request holds or awaits it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def take(self, keys: Iterable[str]) -> AsyncIterator[bool]:
        """Lock these policies for the duration of the block.

        Yields:
            True if another request held a lock, in which case the cached policies may be outdated.
        """
        locks = [self._locks.setdefault(key, asyncio.Lock()) for key in sorted(set(keys))]  # sorted, to avoid deadlock
        waited = any(lock.locked() for lock in locks)
        async with AsyncExitStack() as stack:
            for lock in locks:
                await stack.enter_async_context(lock)
            yield waited

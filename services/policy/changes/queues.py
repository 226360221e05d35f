"""Serialises the requests on this replica that change the same policies.

If they ran concurrently, all but one would conflict and have to retry.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from weakref import WeakValueDictionary


class KeyQueues:
    """Queues by key of a policy; there is one while somebody is in it."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def take(self, keys: Iterable[str]) -> AsyncIterator[bool]:
        """Wait until nobody else changes any of these policies, and keep it so.

        Yields:
            Whether there was somebody else: what is known of the policies may be old.
        """
        locks = [self._locks.setdefault(key, asyncio.Lock()) for key in sorted(set(keys))]  # always in one order
        waited = any(lock.locked() for lock in locks)
        async with AsyncExitStack() as stack:
            for lock in locks:
                await stack.enter_async_context(lock)
            yield waited

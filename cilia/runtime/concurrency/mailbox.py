"""Bounded queue between asyncio tasks. When it is full, it rejects items instead of blocking."""

import asyncio
from typing import Generic, TypeVar

T = TypeVar("T")


class Inbox(Generic[T]):
    """A queue of at most ``limit`` items. When it is full, new items are rejected and counted."""

    def __init__(self, limit: int) -> None:
        self._queue: asyncio.Queue[T] = asyncio.Queue(limit)
        self.refused = 0
        """Number of items that were rejected because the queue was full."""

    def __len__(self) -> int:
        return self._queue.qsize()

    def offer(self, item: T) -> bool:
        """Append an item and return True, or return False if the queue is full."""
        if self._queue.full():
            self.refused += 1
            return False
        self._queue.put_nowait(item)
        return True

    async def take(self) -> T:
        """Remove and return the oldest item, waiting if the queue is empty."""
        return await self._queue.get()

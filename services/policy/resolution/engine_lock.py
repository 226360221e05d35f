"""Serialises access to the policy engine, and runs it in a thread to keep the event loop free.

Computing policy map entries can take seconds. Updates from etcd, dry runs, verdict explanations and
snapshots for agents each wait for exclusive access, so none of them sees a partial update.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Protocol, TypeVar

T = TypeVar("T")


class Execute(Protocol):
    """An executor for slow work, such as :func:`asyncio.to_thread`."""

    def __call__(self, work: Callable[[], T], /) -> Coroutine[Any, Any, T]:
        """Run the work outside the event loop, and return its result."""
        ...


class EngineLock:
    """Gives exclusive access to the engine, in FIFO order.

    Attributes:
        lock: The engine's lock. A caller takes it directly if it has several steps to run, or needs
            no thread.
    """

    def __init__(self, execute: Execute = asyncio.to_thread) -> None:
        self._execute = execute
        self.lock = asyncio.Lock()
        self._left: deque[Callable[[], object]] = deque()

    def defer(self, work: Callable[[], object]) -> None:
        """Queue work that runs before the next lock holder's work."""
        self._left.append(work)

    async def run(self, work: Callable[[], T]) -> T:
        """Take the lock and run work in a thread. Cancellation waits for the work to finish."""
        async with self.lock:
            return await self.run_in_thread(work)

    async def run_unlocked(self, work: Callable[[], T]) -> T:
        """Run slow work that does not touch the engine, without taking the lock."""
        return await self._execute(work)

    async def run_held(self, work: Callable[[], T], *, is_quick: bool) -> T:
        """Like :meth:`run_in_thread`, but quick work does not wait for a thread and for the GIL."""
        return work() if is_quick and not self._left else await self.run_in_thread(work)

    async def run_in_thread(self, work: Callable[[], T]) -> T:
        """Run work in a thread. The caller must hold the lock."""
        running = asyncio.ensure_future(self._execute(partial(self._run_with_deferred, work)))
        try:
            return await asyncio.shield(running)
        finally:
            while not running.done():  # keep the lock until the thread has finished
                try:
                    await asyncio.wait((running,))
                except asyncio.CancelledError:
                    continue

    def _run_with_deferred(self, work: Callable[[], T]) -> T:
        while self._left:
            self._left.popleft()()
        return work()

"""Serialises access to the policy engine, and runs it in a thread to keep the event loop free.

Resolving can take seconds. The informer, dry runs, explanations and snapshots each wait for
exclusive access, so none of them sees a partial update.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Protocol, TypeVar

T = TypeVar("T")


class Execute(Protocol):
    """Executor of work that takes long, as :func:`asyncio.to_thread` is."""

    def __call__(self, work: Callable[[], T], /) -> Coroutine[Any, Any, T]:
        """Do the work beside the loop; return what it does."""
        ...


async def execute_here(work: Callable[[], T]) -> T:
    """Do work at once, where time is not real."""
    return work()


class Turns:
    """Turns in the order in which they were asked for.

    Attributes:
        lock: Held by whoever has the turn. Who has more to do than one piece of work, or needs no
            thread, takes it for a block.
    """

    def __init__(self, execute: Execute = asyncio.to_thread) -> None:
        self._execute = execute
        self.lock = asyncio.Lock()
        self._left: deque[Callable[[], object]] = deque()

    def leave(self, work: Callable[[], object]) -> None:
        """Leave work for whoever has the next turn, to be done first."""
        self._left.append(work)

    async def run(self, work: Callable[[], T]) -> T:
        """Do work as a turn; who is cancelled meanwhile leaves it to end by itself."""
        async with self.lock:
            return await self.work(work)

    async def run_beside(self, work: Callable[[], T]) -> T:
        """Do long work that does not touch the engine, without taking a turn."""
        return await self._execute(work)

    async def work(self, work: Callable[[], T]) -> T:
        """Do work of the turn that the caller has."""
        running = asyncio.ensure_future(self._execute(partial(self._work, work)))
        try:
            return await asyncio.shield(running)
        finally:
            while not running.done():  # the turn ends with the work
                try:
                    await asyncio.wait((running,))
                except asyncio.CancelledError:
                    continue

    def _work(self, work: Callable[[], T]) -> T:
        while self._left:
            self._left.popleft()()
        return work()

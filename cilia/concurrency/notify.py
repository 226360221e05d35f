"""Wakes up one or all of the asyncio tasks that wait for a change of shared state.

Notifications carry no data. They only prompt readers to check the shared state again.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable


class Wakeup:
    """Wakes up a single loop. Several wake-ups between two iterations are coalesced into one."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    @property
    def is_set(self) -> bool:
        """Whether a wake-up is pending."""
        return self._event.is_set()

    def set(self) -> None:
        """Request another iteration of the loop."""
        self._event.set()

    async def wait(self, timeout_seconds: float | None = None) -> bool:
        """Wait for a wake-up and consume it. Return False if the timeout expires first."""
        if timeout_seconds is None:  # entering a timeout costs more than the wait
            await self._event.wait()
        elif not await finishes_within(timeout_seconds, self._event.wait()):
            return False
        self._event.clear()
        return True


class Broadcast:
    """Wakes up all tasks that are currently waiting. A notification is not kept for later tasks."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def notify(self) -> None:
        """Wake up all waiting tasks."""
        self._event.set()
        self._event = asyncio.Event()

    async def wait(self) -> None:
        """Wait for the next :meth:`notify`. Use ``asyncio.timeout`` to limit the wait."""
        await self._event.wait()

    async def wait_until(self, holds: Callable[[], bool]) -> None:
        """Wait, without a timeout, until ``holds()`` is true. Check it after each notification."""
        while not holds():
            await self._event.wait()


async def finishes_within(seconds: float, waiting: Awaitable[object]) -> bool:
    """Return True if ``waiting`` finishes in time. Otherwise, cancel it and return False."""
    try:
        async with asyncio.timeout(seconds):
            await waiting
    except TimeoutError:
        return False
    return True


async def wait_readable(opened: socket.socket) -> None:
    """Wait until a socket has data or an error.

    The reader is registered again for each wait, because uvloop stops calling it after an error.
    """
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(opened, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(opened)

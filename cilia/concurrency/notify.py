"""Wakes up one or all of the asyncio tasks that wait for a change of shared state.

Notifications carry no data. They only prompt readers to check the shared state again.
"""

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress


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
        try:
            if timeout_seconds is None:  # entering a timeout costs more than the wait
                await self._event.wait()
            else:
                async with asyncio.timeout(timeout_seconds):
                    await self._event.wait()
        except TimeoutError:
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

    async def wait_at_most(self, seconds: float, holds: Callable[[], bool]) -> bool:
        """Wait until ``holds()`` is true or the time is up, and return its last value."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.wait_until(holds)
        return holds()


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

"""Wakes up one loop, or all waiting tasks, within a process.

Notifications carry no data. They only prompt readers to check the shared state again.
"""

import asyncio
import socket
from collections.abc import Callable


class Wakeup:
    """Work for the one loop that waits: calls between two of its rounds become one."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    @property
    def is_set(self) -> bool:
        """Tell whether the loop has been woken and hasn't begun its round."""
        return self._event.is_set()

    def set(self) -> None:
        """Have the loop do another round."""
        self._event.set()

    async def wait(self, timeout_seconds: float | None = None) -> bool:
        """Wait until woken, or for so long; tell which. Another round needs another ``set``."""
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
    """News for all who wait at the moment of the call; who comes later waits for the next."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def notify(self) -> None:
        """Wake all who wait."""
        self._event.set()
        self._event = asyncio.Event()

    async def wait(self) -> None:
        """Wait for the next call of ``notify``; bound it with ``asyncio.timeout``."""
        await self._event.wait()

    async def wait_until(self, holds: Callable[[], bool]) -> None:
        """Wait until ``holds`` does, looking again after each notification; bound it likewise."""
        while not holds():
            await self._event.wait()


async def wait_readable(opened: socket.socket) -> None:
    """Wait for data or an error at a socket; after an error uvloop calls a reader no more."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(opened, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(opened)

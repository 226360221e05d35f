"""Notifies tasks and callbacks of a change of shared state.

A task's wake-up carries no data. It only prompts the task to check the shared state again.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterable
from contextvars import ContextVar
from typing import Any, Final, Generic, ParamSpec, TypeVar

P = ParamSpec("P")
F = TypeVar("F")
WRAP_CALLBACK: Final = ContextVar[Callable[[Any, Any], Any] | None]("wrap_callback", default=None)
"""Takes a signal and a new callback, and returns the one to store. ``Subscriptions`` sets it."""


class Broadcast:
    """Wakes up all tasks that are currently waiting. A notification is not kept for later tasks."""

    def __init__(self) -> None:
        self._waiters: dict[asyncio.Future[bool], None] = {}

    def notify(self) -> None:
        """Wake up all waiting tasks."""
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(True)
        self._waiters.clear()

    async def wait(self) -> None:
        """Wait for the next :meth:`notify`. Use ``asyncio.timeout`` to limit the wait."""
        await self.wait_for(None)

    async def wait_for(self, timeout_seconds: float | None) -> bool:
        """Wait for the next :meth:`notify`. Return False if the timeout expires first.

        Every loop waits here, so it uses a bare timer: ``asyncio.timeout`` costs much more.
        """
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[bool] = loop.create_future()
        timer = None if timeout_seconds is None else loop.call_later(timeout_seconds, _expire, waiter)
        self._waiters[waiter] = None
        try:
            return await waiter
        finally:
            self._waiters.pop(waiter, None)
            if timer:
                timer.cancel()

    async def wait_until(self, holds: Callable[[], bool]) -> None:
        """Wait, without a timeout, until ``holds()`` is true. Check it after each notification."""
        while not holds():
            await self.wait_for(None)


def _expire(waiter: "asyncio.Future[bool]") -> None:
    if not waiter.done():
        waiter.set_result(False)


class Wakeup:
    """Wakes up a single loop. Several wake-ups between two iterations are coalesced into one."""

    def __init__(self) -> None:
        self._is_set, self._was_set = False, Broadcast()

    @property
    def is_set(self) -> bool:
        """Whether a wake-up is pending."""
        return self._is_set

    def set(self) -> None:
        """Request another iteration of the loop."""
        if not self._is_set:
            self._is_set = True
            self._was_set.notify()

    async def wait(self, timeout_seconds: float | None = None) -> bool:
        """Wait for a wake-up and consume it. Return False if the timeout expires first."""
        if not (self._is_set or await self._was_set.wait_for(timeout_seconds)):
            return False
        self._is_set = False
        return True


async def finishes_within(seconds: float, waiting: Awaitable[object]) -> bool:
    """Return True if ``waiting`` finishes in time. Otherwise, cancel it and return False."""
    try:
        async with asyncio.timeout(seconds):
            await waiting
    except TimeoutError:
        return False
    return True


class _Subscribers(Generic[F]):
    """A list of callbacks.

    Args:
        current: Returns the arguments that bring a late subscriber up to date, one tuple per call.
    """

    def __init__(self, current: Callable[[], Iterable[tuple[Any, ...]]] = tuple) -> None:
        self.current = current
        self._callbacks: tuple[F, ...] = ()  # immutable, so that a change cannot make emit() skip one

    def __len__(self) -> int:
        return len(self._callbacks)

    def subscribe(self, callback: F, *, first: bool = False) -> None:
        """Add a callback. It runs after the existing ones, unless ``first`` is set."""
        if wrap := WRAP_CALLBACK.get():
            callback = wrap(self, callback)
        self._callbacks = (callback, *self._callbacks) if first else (*self._callbacks, callback)

    def unsubscribe(self, callback: F) -> None:
        """Remove a callback."""
        at = self._callbacks.index(callback)
        self._callbacks = self._callbacks[:at] + self._callbacks[at + 1 :]


class Signal(_Subscribers[Callable[P, None]]):
    """An event with the arguments ``P``, which subscribers handle before any other task runs."""

    def emit(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Call each subscriber. An exception skips the rest."""
        for callback in self._callbacks:
            callback(*args, **kwargs)


class AsyncSignal(_Subscribers[Callable[P, Awaitable[None]]]):
    """An event whose subscribers can delay the next step of the task that emits it."""

    async def emit(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Await one subscriber after the other. An exception skips the rest."""
        for callback in self._callbacks:
            await callback(*args, **kwargs)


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

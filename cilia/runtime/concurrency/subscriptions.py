"""Holds the subscriptions of a part that can fail and restart apart from the signals' owners."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeVar

from cilia.runtime.concurrency.notify import WRAP_CALLBACK, AsyncSignal, Signal
from cilia.runtime.errors import Unavailable

T = TypeVar("T")


class Subscriptions:
    """The subscriptions of one part.

    An exception in a callback of a :class:`Signal` fails the part, and not the task that emits.
    The part then gets no more signals, and a task that waits for it gets ``Unavailable``.
    """

    def __init__(self, part: str) -> None:
        self._part = part
        self._made: list[tuple[Signal[...] | AsyncSignal[...], Callable[..., Any]]] = []
        self._error: Exception | None = None
        self._failed = asyncio.Event()

    @property
    def has_failed(self) -> bool:
        """Whether a callback has failed, or the subscriptions are cancelled."""
        return self._failed.is_set()

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Take over each subscription that is made in the block, which must not start a task."""
        token = WRAP_CALLBACK.set(self._wrap)
        try:
            yield
        finally:
            WRAP_CALLBACK.reset(token)

    def replay(self) -> None:
        """Give each callback the current state of its signal."""
        for signal, callback in self._made:
            for arguments in signal.current():
                callback(*arguments)

    def cancel(self) -> None:
        """End all subscriptions."""
        self._failed.set()
        while self._made:
            signal, callback = self._made.pop()
            signal.unsubscribe(callback)

    async def watch(self) -> None:
        """Wait until a callback fails, and raise its exception."""
        await self._failed.wait()
        if self._error:
            raise self._error

    async def await_if_healthy(self, call: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Return a result of the part, unless it fails before or during the call.

        Raises:
            Unavailable: The part has failed.
        """
        if not self.has_failed:
            result = await call(*arguments)
            if not self.has_failed:
                return result
        raise Unavailable(self._part, "it has failed and is restarting")

    def _wrap(self, signal: Any, callback: Any) -> Any:
        wrapped = partial(self.await_if_healthy if isinstance(signal, AsyncSignal) else self._call, callback)
        self._made.append((signal, wrapped))
        return wrapped

    def _call(self, callback: Callable[..., None], *arguments: Any) -> None:
        if self.has_failed:
            return
        try:
            callback(*arguments)
        except Exception as error:  # watch() raises it
            self._error = error
            self._failed.set()

"""Helpers that keep asyncio cancellations from being lost.

``asyncio.wait_for`` of Python 3.11 returns its result, and forgets the cancellation, where both
come at once (https://github.com/python/cpython/issues/86296). nats-py waits with it, so that a
cancelled loop would keep running. nats-py also swallows a cancellation that arrives while it waits
for space in its send buffer.
"""

import asyncio
from collections.abc import Awaitable
from typing import Any, Final, TypeVar

T = TypeVar("T")

AGAIN_SECONDS: Final = 0.2
CLEANUP_SECONDS: Final = 10.0
"""Time that a loop has to clean up, before it is taken to have missed its cancellation."""


async def heed(call: Awaitable[T]) -> T:
    """Return what ``call`` returns, unless this task was cancelled meanwhile.

    Raises:
        asyncio.CancelledError: It was; what the call returned is lost.
    """
    task = asyncio.current_task()
    assert task is not None
    before = task.cancelling()
    result = await call
    if task.cancelling() > before:
        raise asyncio.CancelledError
    return result


async def end(*tasks: "asyncio.Future[Any]", again_seconds: float = AGAIN_SECONDS) -> None:
    """Cancel tasks in order, as often as it takes, and wait for their end, whatever that is."""
    while running := [task for task in tasks if not task.done()]:
        for task in running:
            task.cancel()
        await asyncio.wait(running, timeout=again_seconds)
    for task in tasks:
        if not task.cancelled():
            task.exception()  # maybe nobody else asks for it

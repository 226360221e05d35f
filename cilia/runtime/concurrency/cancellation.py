"""Helpers that keep asyncio cancellations from being lost.

In Python 3.11, ``asyncio.wait_for`` loses a cancellation that arrives together with the result
(https://github.com/python/cpython/issues/86296). nats-py uses that function, so a cancelled loop
could keep running. nats-py also swallows a cancellation that arrives while it waits for space in
its send buffer.
"""

import asyncio
from collections.abc import Awaitable
from typing import Any, Final, TypeVar

T = TypeVar("T")

RECANCEL_SECONDS: Final = 0.2
CLEANUP_SECONDS: Final = 10.0
"""Time that a cancelled loop gets to clean up, before it is cancelled again."""


async def cancellable(call: Awaitable[T]) -> T:
    """Await ``call`` and return its result. Re-raise a cancellation that the call swallowed.

    Raises:
        asyncio.CancelledError: The task was cancelled during the call. The result is discarded.
    """
    task = asyncio.current_task()
    assert task is not None
    before = task.cancelling()
    result = await call
    if task.cancelling() > before:
        raise asyncio.CancelledError
    return result


async def cancel_all(*tasks: "asyncio.Future[Any]", again_seconds: float = RECANCEL_SECONDS) -> None:
    """Cancel the tasks in order, repeatedly, until all have ended. Ignore their exceptions."""
    while running := [task for task in tasks if not task.done()]:
        for task in running:
            task.cancel()
        await asyncio.wait(running, timeout=again_seconds)
    for task in tasks:
        if not task.cancelled():
            task.exception()  # avoids asyncio's "exception was never retrieved" warning

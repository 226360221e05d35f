"""Runs the scale benchmark's background load at a given rate."""

import asyncio
import time
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Final

STEP_SECONDS: Final = 0.05


async def due(per_second: float) -> AsyncIterator[int]:
    """Yield numbers from 0, at a fixed rate. Overdue numbers are yielded immediately."""
    begun, number = time.monotonic(), 0
    while True:
        while number < (time.monotonic() - begun) * per_second:
            yield number
            number += 1
        await asyncio.sleep(STEP_SECONDS)


@asynccontextmanager
async def running(work: Coroutine[object, object, None]) -> AsyncIterator[None]:
    """Run a coroutine in the background. If it fails, its error is raised after the block."""
    task = asyncio.create_task(work)
    try:
        yield
        if task.done():
            await task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

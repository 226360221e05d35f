"""Tests that long-running work yields to the event loop periodically, not after every step."""

import asyncio

from cilia.runtime.concurrency.time_slice import SLICE_SECONDS, Steps, TimeSlice, run_sliced


async def test_long_work_yields_to_event_loop_after_time_slice() -> None:
    now, turns = 0.0, list[float]()
    pace = TimeSlice(lambda: now)

    async def other() -> None:
        while True:
            turns.append(now)
            await asyncio.sleep(0)

    running = asyncio.create_task(other())
    await pace.maybe_yield()
    assert turns == []
    now = 2 * SLICE_SECONDS
    await pace.maybe_yield()
    await pace.maybe_yield()
    assert turns == [now]
    running.cancel()


async def test_generator_run_in_time_slices_returns_its_result() -> None:
    def work() -> Steps[int]:
        yield
        yield
        return 7

    assert await run_sliced(work()) == 7

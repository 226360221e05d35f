"""Tests that long-running work yields to the event loop periodically, not after every step."""

import asyncio

from cilia.concurrency.pace import TURN_SECONDS, Pace, Steps, in_steps


async def test_long_work_yields_to_event_loop_after_time_slice() -> None:
    now, turns = 0.0, list[float]()
    pace = Pace(lambda: now)

    async def other() -> None:
        while True:
            turns.append(now)
            await asyncio.sleep(0)

    running = asyncio.create_task(other())
    await pace.keep()
    assert turns == []
    now = 2 * TURN_SECONDS
    await pace.keep()
    await pace.keep()
    assert turns == [now]
    running.cancel()


async def test_generator_run_in_time_slices_returns_its_result() -> None:
    def work() -> Steps[int]:
        yield
        yield
        return 7

    assert await in_steps(work()) == 7

"""Tests how mesh imports share CPU time on the event loop, with a fake clock."""

import asyncio

from cilia.runtime.concurrency.time_slice import Steps
from services.mesh.imports.time_slicer import SLICE_SECONDS, TimeSlicer
from tests.fakes.clock import in_fake_time

STEP_SECONDS = 0.0001


@in_fake_time
async def test_concurrent_mesh_imports_share_one_cpu_budget_per_event_loop_iteration() -> None:
    done = [0]
    turns = TimeSlicer(lambda: done[0] * STEP_SECONDS)

    def work(steps: int) -> Steps[int]:
        for _ in range(steps):
            done[0] += 1
            yield
        return steps

    long = asyncio.gather(*(turns.run_job(work(200)) for _ in range(50)))
    await asyncio.sleep(0)
    before = done[0]
    assert (await turns.run_job(work(2)), done[0]) == (2, before + 2)
    while not long.done():
        before = done[0]
        await asyncio.sleep(0)
        assert (done[0] - before) * STEP_SECONDS < 2 * SLICE_SECONDS
    assert await long == [200] * 50

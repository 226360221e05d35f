"""The work queue, in fake time."""

import asyncio
from itertools import pairwise

import pytest

from services.kubernetes.api.errors import ApiUnreachable
from services.kubernetes.workqueue import WorkQueue
from tests.fakes.clock import end, in_fake_time, now


@in_fake_time
async def test_work_queue_processes_same_key_serially_coalescing_repeated_adds() -> None:
    looks = []

    async def look(key: str) -> bool:
        looks.append((key, now()))
        await asyncio.sleep(10)
        return True

    queue = WorkQueue("node", look, max_delay_seconds=3)
    running = asyncio.create_task(queue.run(4))
    for key in "aab":
        queue.add(key)
    await asyncio.sleep(1)
    queue.add("a")
    queue.add("a")
    await asyncio.sleep(100)
    await end(running)
    assert looks == [("a", 0), ("b", 0), ("a", 10)]


def test_failing_work_queue_keys_back_off_without_blocking_others(caplog: pytest.LogCaptureFixture) -> None:
    looks: dict[str, list[float]] = {"refused": [], "undone": [], "well": []}

    async def look(key: str) -> bool:
        looks[key].append(now())
        if key == "refused" and now() < 60:
            raise ApiUnreachable("gone")
        return key != "undone"

    @in_fake_time
    async def work() -> None:
        queue = WorkQueue("node", look, max_delay_seconds=4)
        running = asyncio.create_task(queue.run(1))
        for key in looks:
            queue.add(key)
        await asyncio.sleep(100)
        await end(running)
        await asyncio.sleep(100)

    work()
    assert looks["well"] == [0]
    assert 60 <= looks["refused"][-1] <= 64
    assert 96 <= looks["undone"][-1] <= 100
    assert all(2 <= later - earlier <= 4 for earlier, later in pairwise(looks["undone"][6:]))
    assert 4 <= len(caplog.records) <= 7

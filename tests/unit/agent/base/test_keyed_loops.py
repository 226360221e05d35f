"""Tests starting and stopping one background loop per key."""

import asyncio

import pytest

from services.agent.base.keyed_loops import KeyedLoops
from tests.fakes.clock import in_fake_time, settle
from tests.unit.agent.loops import running


@in_fake_time
async def test_per_key_background_task_restarts_only_after_previous_task_ends() -> None:
    story = []

    async def loop(key: str) -> None:
        story.append(f"{key} begins")
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(1)
            story.append(f"{key} ends")

    loops = KeyedLoops(loop)
    async with running(loops.run):
        for is_wanted in (False, True, True, False, True):
            loops.set("a", is_wanted=is_wanted)
            await settle()
        await asyncio.sleep(2)
    assert story == ["a begins", "a ends"] * 2


@in_fake_time
async def test_failing_per_key_background_task_stops_all_others() -> None:
    async def loop(key: str) -> None:
        raise KeyError(key)

    loops = KeyedLoops(loop)
    loops.set("a", is_wanted=True)
    with pytest.raises(ExceptionGroup) as raised:
        await loops.run()
    assert raised.group_contains(KeyError)

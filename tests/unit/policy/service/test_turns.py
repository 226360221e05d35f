"""Tests that access to the policy engine is serialised in order, without blocking the
event loop.
"""

import asyncio
from threading import Event

import pytest

from services.policy.resolution.turns import Turns


async def test_the_loop_goes_on_while_work_takes_long_and_others_wait() -> None:
    turns, may_end, done = Turns(), Event(), list[str]()

    def long() -> str:
        assert may_end.wait(60)
        done.append("long")
        return "result"

    first = asyncio.create_task(turns.run(long))
    await asyncio.sleep(0)
    second = asyncio.create_task(turns.run(lambda: done.append("short")))
    await asyncio.sleep(0.05)
    assert done == []  # and this loop has come here
    may_end.set()
    assert await first == "result"
    await second
    assert done == ["long", "short"]


async def test_whoever_gives_up_keeps_the_turn_until_its_work_has_ended() -> None:
    turns, may_end, done = Turns(), Event(), list[str]()

    def long() -> None:
        assert may_end.wait(60)
        done.append("long")

    impatient = asyncio.create_task(turns.run(long))
    await asyncio.sleep(0.05)
    impatient.cancel()
    second = asyncio.create_task(turns.run(lambda: done.append("short")))
    await asyncio.sleep(0.05)
    assert (done, turns.lock.locked()) == ([], True)
    may_end.set()
    await second
    assert done == ["long", "short"]
    with pytest.raises(asyncio.CancelledError):
        await impatient


async def test_what_was_left_is_done_before_anything_else() -> None:
    turns, done = Turns(), list[str]()
    turns.leave(lambda: done.append("left"))
    await turns.run(lambda: done.append("next"))
    assert done == ["left", "next"]

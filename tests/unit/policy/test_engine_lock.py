"""Tests that access to the policy engine is serialised in order, without blocking the
event loop.
"""

import asyncio
from threading import Event, get_ident

import pytest

from services.policy.resolution.engine_lock import EngineLock


async def test_long_policy_engine_work_is_serialized_without_blocking_event_loop() -> None:
    turns, may_end, done = EngineLock(), Event(), list[str]()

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


async def test_cancelled_caller_holds_policy_engine_lock_until_work_ends() -> None:
    turns, may_end, done = EngineLock(), Event(), list[str]()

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


async def test_deferred_policy_engine_work_runs_before_next_caller() -> None:
    turns, done = EngineLock(), list[str]()
    turns.defer(lambda: done.append("left"))
    await turns.run(lambda: done.append("next"))
    assert done == ["left", "next"]


async def test_quick_work_runs_on_the_event_loop_unless_deferred_work_must_precede_it() -> None:
    turns, here, order = EngineLock(), get_ident(), []
    assert await turns.run_held(get_ident, is_quick=True) == here
    assert await turns.run_held(get_ident, is_quick=False) != here
    turns.defer(lambda: order.append("deferred"))
    assert await turns.run_held(lambda: order.append("quick") or get_ident(), is_quick=True) != here
    assert order == ["deferred", "quick"]

"""Waiting for conditions."""

import asyncio

import pytest

from laboratory.wait import NotInTime, block_until, wait_until, wait_while


async def test_wait_until_returns_first_truthy_value() -> None:
    answers = iter(["", 0, None, "here", "later"])
    assert await wait_until(lambda: next(answers)) == "here"
    assert next(answers) == "later"


async def test_wait_helper_accepts_async_condition() -> None:
    answers = iter([False, False, True])

    async def ask() -> bool:
        await asyncio.sleep(0)
        return next(answers)

    assert await wait_until(ask)


async def test_wait_while_returns_when_condition_turns_false() -> None:
    left = [0, 1, 2, 3]
    await wait_while(left.pop)
    assert left == []


async def test_wait_helper_timeout_error_names_condition_and_last_value() -> None:
    def door() -> str:
        return ""

    with pytest.raises(NotInTime, match=r"door is still '' after 0 s") as late:
        await wait_until(door, seconds=0)
    assert late.value.seen == ""
    with pytest.raises(NotInTime, match="still 'open'"):
        await wait_while(lambda: "open", seconds=0)


def test_blocking_wait_helper_works_without_event_loop() -> None:
    answers = iter([0, 0, 7])
    assert block_until(lambda: next(answers)) == 7
    with pytest.raises(NotInTime):
        block_until(lambda: False, seconds=0)


async def test_wait_helper_condition_is_checked_once_even_after_deadline() -> None:
    assert await wait_until(lambda: "at once", seconds=-1) == "at once"

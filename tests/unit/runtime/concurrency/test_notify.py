"""Notifications between loops."""

import asyncio

from cilia.runtime.concurrency.notify import Broadcast, Wakeup


async def test_multiple_task_wakeups_coalesce_into_one() -> None:
    wakeup = Wakeup()
    wakeup.set()
    wakeup.set()
    assert await wakeup.wait()
    assert not wakeup.is_set
    assert not await wakeup.wait(0.001)


async def test_task_wakeup_sent_before_wait_is_not_lost() -> None:
    wakeup = Wakeup()
    wakeup.set()
    assert await wakeup.wait(0)


async def test_broadcast_wakes_current_waiters_only() -> None:
    news, heard = Broadcast(), list[int]()

    async def listen(number: int) -> None:
        await news.wait()
        heard.append(number)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(listen(1))
        tasks.create_task(listen(2))
        await asyncio.sleep(0)
        news.notify()
    assert sorted(heard) == [1, 2]
    late = asyncio.create_task(listen(3))
    await asyncio.sleep(0)
    assert not late.done()
    late.cancel()


async def test_awaited_condition_is_rechecked_after_each_notification() -> None:
    news, found = Broadcast(), 0

    async def count() -> None:
        nonlocal found
        for _ in range(3):
            await asyncio.sleep(0)
            found += 1
            news.notify()

    counting = asyncio.create_task(count())
    async with asyncio.timeout(5):
        await news.wait_until(lambda: found == 3)
    await counting


async def test_wait_returns_immediately_if_condition_is_true() -> None:
    async with asyncio.timeout(5):
        await Broadcast().wait_until(lambda: True)

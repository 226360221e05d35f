"""Tests the bounded queues between asyncio tasks."""

import asyncio

from cilia.runtime.concurrency.mailbox import Inbox


async def test_full_bounded_queue_rejects_and_counts_items() -> None:
    box: Inbox[int] = Inbox(2)
    assert [box.offer(number) for number in range(3)] == [True, True, False]
    assert box.refused == 1
    assert [await box.take(), await box.take()] == [0, 1]
    assert box.offer(4)
    assert await box.take() == 4


async def test_bounded_queue_is_fifo() -> None:
    box: Inbox[int] = Inbox(10)
    taking = asyncio.create_task(box.take())
    await asyncio.sleep(0)
    assert not taking.done(), "it waits for the first"
    for number in (3, 1, 2):
        box.offer(number)
    assert len(box) == 3
    assert [await taking, await box.take(), await box.take()] == [3, 1, 2]
    assert len(box) == 0


async def test_taking_item_frees_bounded_queue_capacity() -> None:
    box: Inbox[str] = Inbox(1)
    assert [box.offer("a"), box.offer("b")] == [True, False]
    assert await box.take() == "a"
    assert box.offer("c")
    assert (await box.take(), box.refused) == ("c", 1)

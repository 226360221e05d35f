"""Tests task cancellation that coincides with a result, as in nats-py and ``asyncio.wait_for``."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from nats.aio.client import Client

from cilia.bus import BusConfig, connect_bus, open_bus
from cilia.runtime.concurrency.cancellation import cancel_all, cancellable
from cilia.runtime.errors import Unavailable


async def cancel_with_the_result(wait: Callable[[Awaitable[int]], Awaitable[int]]) -> "asyncio.Task[int]":
    """Have a task wait for a result with ``wait``, and cancel it as the result is there."""
    result: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    async def use() -> int:
        return await wait(result)

    task = asyncio.create_task(use())
    await asyncio.sleep(0)
    result.set_result(7)
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task], timeout=5)
    return task


async def test_task_cancellation_coinciding_with_result_is_not_swallowed() -> None:
    async def wait(result: Awaitable[int]) -> int:
        return await cancellable(asyncio.wait_for(result, 5))

    assert (await cancel_with_the_result(wait)).cancelled()


async def test_cancelled_task_can_still_await_call_during_cleanup() -> None:
    returned: list[int] = []

    async def tidy_up() -> int:
        await asyncio.sleep(0)
        return 7

    async def work() -> None:
        try:
            await asyncio.sleep(60)
        finally:
            returned.append(await cancellable(tidy_up()))

    task = asyncio.create_task(work())
    await asyncio.sleep(0)
    await cancel_all(task)
    assert (task.cancelled(), returned) == (True, [7])


async def connect_deaf(_client: Client, *_: object, **__: object) -> None:
    """Connect for ever, but for the second cancellation."""
    try:
        await asyncio.sleep(60)
    except asyncio.CancelledError:
        await asyncio.sleep(60)


async def close_nothing(_client: Client) -> None:
    return


async def test_connect_times_out_even_if_cancellation_is_swallowed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Client, "connect", connect_deaf)
    monkeypatch.setattr(Client, "close", close_nothing)
    async with asyncio.timeout(10):
        with pytest.raises(Unavailable, match="no connection"):
            async with connect_bus(BusConfig(connect_seconds=0.05), cluster="test", name="tests"):
                pass
        async with open_bus(BusConfig(), cluster="test", name="tests"):
            await asyncio.sleep(0.05)

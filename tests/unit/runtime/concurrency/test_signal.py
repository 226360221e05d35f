"""Tests the order in which signals call their subscribers."""

import asyncio

from cilia.runtime.concurrency.notify import AsyncSignal, Signal


def test_subscribers_run_in_order_until_they_unsubscribe():
    signal, seen = Signal[str](), []
    signal.subscribe(seen.append)
    signal.subscribe(lambda text: seen.append(f"last {text}"))
    signal.subscribe(lambda text: seen.append(f"first {text}"), first=True)
    signal.emit("a")
    signal.unsubscribe(seen.append)
    signal.emit("b")
    assert seen == ["first a", "a", "last a", "first b", "last b"]


async def test_async_subscribers_do_not_overlap():
    signal, seen = AsyncSignal[[]](), []

    async def handle():
        seen.append("start")
        await asyncio.sleep(0)
        seen.append("end")

    signal.subscribe(handle)
    signal.subscribe(handle)
    await signal.emit()
    assert seen == ["start", "end"] * 2

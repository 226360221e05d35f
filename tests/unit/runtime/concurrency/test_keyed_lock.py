"""Tests per-pod locks: calls for one pod run in order, other pods do not wait, and no
lock leaks.
"""

import asyncio
import gc

import pytest

from cilia.runtime.concurrency.keyed_lock import KeyedLock
from tests.fakes.clock import in_fake_time, now


@in_fake_time
async def test_pod_lock_serializes_calls_for_same_pod() -> None:
    locks, order = KeyedLock(), list[int]()

    async def call(number: int) -> None:
        async with locks.hold("shop/web"):
            await asyncio.sleep(1)
            order.append(number)

    await asyncio.gather(*(call(number) for number in range(4)))
    assert (order, now()) == ([0, 1, 2, 3], 4)


@in_fake_time
async def test_pod_lock_lets_calls_for_different_pods_run_concurrently() -> None:
    locks = KeyedLock()

    async def call(key: str) -> None:
        async with locks.hold(key):
            await asyncio.sleep(1)

    await asyncio.gather(call("shop/web"), call("shop/db"), call("edge/web"))
    assert now() == 1


@in_fake_time
async def test_pod_lock_is_released_on_error_or_cancellation() -> None:
    locks = KeyedLock()
    with pytest.raises(ZeroDivisionError):
        async with locks.hold("shop/web"):
            raise ZeroDivisionError

    async def hold() -> None:
        async with locks.hold("shop/web"):
            await asyncio.sleep(1000)

    holding = asyncio.create_task(hold())
    await asyncio.sleep(1)
    holding.cancel()
    async with locks.hold("shop/web"):
        assert now() == 1


@in_fake_time
async def test_unused_pod_locks_are_freed() -> None:
    locks = KeyedLock()
    for number in range(100):
        async with locks.hold(f"shop/web{number}"):
            pass
    gc.collect()
    assert len(locks._locks) == 0


@in_fake_time
async def test_keyed_lock_does_not_deadlock_on_keys_requested_in_opposite_order() -> None:
    locks = KeyedLock()

    async def hold(*keys: str) -> bool:
        async with locks.hold(*keys) as waited:
            await asyncio.sleep(1)
            return waited

    async with asyncio.timeout(10):
        assert list(await asyncio.gather(hold("a"), hold("a", "b"), hold("b", "a", "b"))) == [False, True, True]

"""Tests the worker thread for blocking calls: they run in order, and a started call always
finishes.
"""

import asyncio
import threading

import pytest

from services.agent.base.datapath.netlink.worker import open_worker


async def test_blocking_call_runs_in_worker_thread_and_returns_result_or_error() -> None:
    async with open_worker("links") as worker:
        assert await worker.run(threading.get_ident) != threading.get_ident()
        assert await worker.run(int, "ff", base=16) == 255
        with pytest.raises(ValueError, match="invalid literal"):
            await worker.run(int, "x")


async def test_netlink_worker_thread_runs_calls_sequentially() -> None:
    order: list[str] = []
    release = threading.Event()

    def slow() -> None:
        assert release.wait(30)
        order.append("slow")

    async with open_worker("links") as worker:
        first = asyncio.create_task(worker.run(slow))
        second = asyncio.create_task(worker.run(order.append, "fast"))
        await asyncio.sleep(0)
        release.set()
        await asyncio.gather(first, second)
    assert order == ["slow", "fast"]


async def test_started_worker_thread_call_completes_despite_caller_cancellation() -> None:
    begun, release, ended = threading.Event(), threading.Event(), threading.Event()

    def slow() -> None:
        begun.set()
        assert release.wait(30)
        ended.set()

    async with open_worker("links") as worker:
        calling = asyncio.create_task(worker.run(slow))
        await asyncio.to_thread(begun.wait, 30)
        calling.cancel()
        with pytest.raises(asyncio.CancelledError):
            await calling
        release.set()
    assert ended.is_set()

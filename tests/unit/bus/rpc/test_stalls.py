"""Tests estimating how long requests may have waited while a process was stalled."""

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from cilia.bus.rpc.stalls import TICK_SECONDS, StallDetector
from tests.fakes.bus import Broker, FakeBus
from tests.fakes.clock import end, in_fake_time, now


class SlowBus(FakeBus):
    """A bus whose server answers after a while, or not at all."""

    answers_after = 0.0
    pings = 0

    async def flush(self, timeout: float = 5.0) -> None:
        self.pings += 1
        await super().flush(timeout)
        await asyncio.sleep(self.answers_after)


class Setting:
    """A process that is paused when the test says so."""

    def __init__(self) -> None:
        self.bus = SlowBus(Broker())
        self.slept = 0.0
        self.pauses = StallDetector(self.bus, lambda: now() + self.slept)

    def pause(self, seconds: float) -> None:
        self.slept += seconds


@asynccontextmanager
async def running() -> AsyncIterator[Setting]:
    setting = Setting()
    task = asyncio.create_task(setting.pauses.run())
    try:
        yield setting
    finally:
        await end(task)


@in_fake_time
async def test_rpc_queue_delay_estimate_is_zero_without_process_stall() -> None:
    async with running() as setting:
        for _ in range(1000):
            await asyncio.sleep(0.37)
            assert setting.pauses.max_delay() == 0


@in_fake_time
async def test_rpc_queue_delay_estimate_covers_whole_process_stall() -> None:
    async with running() as setting:
        await asyncio.sleep(10)
        setting.pause(30)
        assert 30 <= setting.pauses.max_delay() <= 30 + TICK_SECONDS


@in_fake_time
async def test_rpc_queue_delay_estimate_resets_after_nats_ping_reply() -> None:
    async with running() as setting:
        setting.bus.answers_after = 0.2
        await asyncio.sleep(10)
        setting.pause(30)
        await asyncio.sleep(0.1)
        assert setting.pauses.max_delay() >= 30
        await asyncio.sleep(TICK_SECONDS + 0.2)
        assert setting.pauses.max_delay() == 0


@in_fake_time
async def test_rpc_queue_delay_estimate_sums_process_stalls_while_nats_is_unreachable() -> None:
    async with running() as setting:
        setting.bus.disconnect()
        for _ in range(2):
            setting.pause(30)
            await asyncio.sleep(10)
        await asyncio.sleep(TICK_SECONDS / 2)
        assert setting.pauses.max_delay() >= 60
        setting.bus.reconnect()
        await asyncio.sleep(0.001)
        assert setting.pauses.max_delay() == 0


@in_fake_time
async def test_rpc_queue_delay_estimate_is_not_reset_by_ping_reply_delayed_by_stall() -> None:
    async with running() as setting:
        setting.bus.answers_after = 0.4
        await asyncio.sleep(0.2)
        setting.pause(30)
        await asyncio.sleep(0.3)
        assert setting.pauses.max_delay() >= 30
        await asyncio.sleep(1)
        assert setting.pauses.max_delay() == 0


@in_fake_time
async def test_rpc_queue_delay_estimate_includes_nats_server_hang() -> None:
    async with running() as setting:
        await asyncio.sleep(10)
        setting.bus.answers_after = 30
        await asyncio.sleep(20)
        assert 19 <= setting.pauses.max_delay() <= 20 + TICK_SECONDS
        setting.bus.answers_after = 0
        await asyncio.sleep(10 + 2 * TICK_SECONDS)
        assert setting.pauses.max_delay() == 0


@in_fake_time
async def test_rpc_queue_delay_estimate_stays_bounded_with_slow_nats_server() -> None:
    async with running() as setting:
        setting.bus.answers_after = 1.25
        await asyncio.sleep(60)
        assert setting.pauses.max_delay() <= 2.5
        assert setting.pauses.timing.is_starved


@in_fake_time
async def test_process_counts_as_cpu_starved_temporarily_after_two_stalls() -> None:
    async with running() as setting:
        seen = []
        for seconds in (1, 1, 60):
            await asyncio.sleep(1)
            setting.pause(3)
            await asyncio.sleep(seconds)
            seen.append(setting.pauses.timing.is_starved)
        assert seen == [False, True, False]


@in_fake_time
async def test_sole_replica_detects_own_stall_despite_pinging_nats_rarely() -> None:
    async with running() as setting:
        setting.pauses.timing.is_alone = True
        assert StallDetector.of(setting.bus, now) is setting.pauses
        for _ in range(100):
            await asyncio.sleep(0.2)
            assert setting.pauses.max_delay() == 0
        assert setting.bus.pings <= 10
        setting.pause(1.1)
        assert setting.pauses.max_delay() >= 1.1


def test_bus_that_refers_to_its_stall_detector_is_freed() -> None:
    bus = FakeBus(Broker())
    bus.callback = StallDetector(bus, lambda: 0.0).max_delay
    reference = weakref.ref(bus)
    del bus
    gc.collect()
    assert reference() is None

"""Tests estimating how long requests may have waited while a process was stalled."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from cilia.rpc.pauses import TICK_SECONDS, Pauses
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
        self.pauses = Pauses(self.bus, lambda: now() + self.slept)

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
async def test_without_a_pause_nothing_has_waited() -> None:
    async with running() as setting:
        for _ in range(1000):
            await asyncio.sleep(0.37)
            assert setting.pauses.longest_wait() == 0


@in_fake_time
async def test_what_is_delivered_first_after_a_pause_may_have_waited_all_of_it() -> None:
    async with running() as setting:
        await asyncio.sleep(10)
        setting.pause(30)
        assert 30 <= setting.pauses.longest_wait() <= 30 + TICK_SECONDS


@in_fake_time
async def test_once_the_server_has_answered_all_that_waited_is_here() -> None:
    async with running() as setting:
        setting.bus.answers_after = 0.2
        await asyncio.sleep(10)
        setting.pause(30)
        await asyncio.sleep(0.1)
        assert setting.pauses.longest_wait() >= 30
        await asyncio.sleep(TICK_SECONDS + 0.2)
        assert setting.pauses.longest_wait() == 0


@in_fake_time
async def test_a_server_that_is_away_is_awaited_and_pauses_add_up() -> None:
    async with running() as setting:
        setting.bus.disconnect()
        for _ in range(2):
            setting.pause(30)
            await asyncio.sleep(10)
        await asyncio.sleep(TICK_SECONDS / 2)
        assert setting.pauses.longest_wait() >= 60
        setting.bus.reconnect()
        await asyncio.sleep(0.001)
        assert setting.pauses.longest_wait() == 0


@in_fake_time
async def test_an_answer_that_waited_through_a_pause_itself_proves_nothing() -> None:
    async with running() as setting:
        setting.bus.answers_after = 0.4
        await asyncio.sleep(0.2)
        setting.pause(30)
        await asyncio.sleep(0.3)
        assert setting.pauses.longest_wait() >= 30
        await asyncio.sleep(1)
        assert setting.pauses.longest_wait() == 0


@in_fake_time
async def test_what_waited_in_a_server_that_hung_is_as_late() -> None:
    async with running() as setting:
        await asyncio.sleep(10)
        setting.bus.answers_after = 30
        await asyncio.sleep(20)
        assert 19 <= setting.pauses.longest_wait() <= 20 + TICK_SECONDS
        setting.bus.answers_after = 0
        await asyncio.sleep(10 + 2 * TICK_SECONDS)
        assert setting.pauses.longest_wait() == 0


@in_fake_time
async def test_a_slow_server_does_not_make_requests_seem_ever_older() -> None:
    async with running() as setting:
        setting.bus.answers_after = 1.25
        await asyncio.sleep(60)
        assert setting.pauses.longest_wait() <= 2.5
        assert setting.pauses.tempo.is_starved


@in_fake_time
async def test_one_pause_is_not_starvation_but_two_are_for_a_while() -> None:
    async with running() as setting:
        seen = []
        for seconds in (1, 1, 60):
            await asyncio.sleep(1)
            setting.pause(3)
            await asyncio.sleep(seconds)
            seen.append(setting.pauses.tempo.is_starved)
        assert seen == [False, True, False]


@in_fake_time
async def test_a_process_without_a_standby_pings_rarely_and_still_detects_its_own_pause() -> None:
    async with running() as setting:
        setting.pauses.tempo.is_alone = True
        assert Pauses.of(setting.bus, now) is setting.pauses
        for _ in range(100):
            await asyncio.sleep(0.2)
            assert setting.pauses.longest_wait() == 0
        assert setting.bus.pings <= 10
        setting.pause(1.1)
        assert setting.pauses.longest_wait() >= 1.1

"""Tests table snapshots when many subscribers start at once, and the bus is slow."""

import asyncio
from random import Random

from cilia.table.resync import CHUNK_SECONDS, ResyncSchedule
from cilia.table.shards import ResyncReason
from cilia.table.subscriber import ALL
from tests.fakes.bus import Broker, Sent
from tests.fakes.clock import in_fake_time, now
from tests.unit.table.test_over_a_fake_bus import SINGLE, Publisher, Subscriber, running, state

ROWS = dict.fromkeys(range(200), 1 << 40)


class SlowBroker(Broker):
    """Takes 0.5 s to deliver a large snapshot."""

    async def route(self, message: Sent) -> None:
        if not message.reply and len(message.data) > 1000:
            await asyncio.sleep(0.5)
        await super().route(message)


def owner_on(broker: Broker) -> Publisher:
    owner = Publisher(broker.bus(), SINGLE, clock=now)
    owner.reset(ROWS, 5, 1)
    return owner


@in_fake_time
async def test_concurrent_requests_for_whole_table_share_one_compressed_encoding() -> None:
    broker = Broker()
    crowd = [Subscriber(broker.bus(), SINGLE, ALL, clock=now) for _ in range(20)]
    async with running(owner_on(broker), *crowd):
        for each in crowd:
            await each.wait_complete()
            assert state(each) == ROWS
    [size] = {id(each.data): len(each.data) for each in broker.sent if not each.reply}.values()
    assert size < 1000


@in_fake_time
async def test_overloaded_publisher_serves_small_request_at_once_and_wastes_no_snapshot() -> None:
    broker = SlowBroker()
    owner, small = owner_on(broker), Subscriber(broker.bus(), SINGLE, clock=now)
    crowd = [Subscriber(broker.bus(), SINGLE, map(str, ROWS), random=Random(n), clock=now) for n in range(30)]
    async with running(owner, small, *crowd):
        await asyncio.sleep(0.1)
        small.add_shard("1")
        async with asyncio.timeout(0.01):
            await small.wait_complete()
        for each in crowd:
            await each.wait_complete()
        await asyncio.sleep(CHUNK_SECONDS)
    assert owner.counters.answers == len(crowd) + 1


def test_late_snapshot_chunk_cancels_retry() -> None:
    schedule, stale = ResyncSchedule(Random(1)), {"a": ResyncReason.NEW}
    assert schedule.choose(stale, 0.0) == ["a"]
    assert schedule.choose(stale, CHUNK_SECONDS) == []
    schedule.progress("a", CHUNK_SECONDS)
    assert schedule.next_time() == 2 * CHUNK_SECONDS

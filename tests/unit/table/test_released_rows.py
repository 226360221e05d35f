"""Tests a subscriber whose reader stores the rows elsewhere."""

import asyncio

from cilia.contracts.tables import ONE_SHARD, Table
from cilia.table.publisher import TablePublisher
from cilia.table.subscriber import TableSubscriber
from tests.fakes.bus import Broker
from tests.fakes.clock import end, in_fake_time, now

NUMBERS = Table("numbers", "identity", str, int)


@in_fake_time
async def test_many_new_shards_are_loaded_in_parts_at_the_pace_of_the_reader() -> None:
    bus, table, rows = Broker().bus(), Table("single", "identity", int, int, str), dict.fromkeys(range(300), 1)
    publisher = TablePublisher(bus, table, clock=now)
    subscriber = TableSubscriber(bus, table, map(str, rows), loads_in_parts=True, clock=now)
    publisher.reset(rows, 5, 1)
    publisher.lead()
    tasks = [asyncio.ensure_future(loop()) for loop in (*publisher.loops().values(), subscriber.run)]
    await asyncio.sleep(10)
    changes = subscriber.changes()
    parts = [(len(await anext(changes)), subscriber.complete, now()) for _ in range(3)]
    assert parts == [(128, False, now()), (128, False, now()), (44, True, now())]
    await end(*tasks)


@in_fake_time
async def test_released_rows_are_still_changed_and_removed_by_a_snapshot() -> None:
    bus = Broker().bus()
    publisher = TablePublisher(bus, NUMBERS, clock=now)
    subscriber = TableSubscriber(bus, NUMBERS, [ONE_SHARD], clock=now)
    publisher.reset({"changed": 1, "lost": 2, "removed": 3}, 5, 1)
    publisher.lead()
    tasks = [asyncio.ensure_future(loop()) for loop in (*publisher.loops().values(), subscriber.run)]
    await subscriber.wait_complete()
    (first,) = subscriber.take_changes()
    publisher.commit(6, {}, ["removed"])
    await subscriber.wait_sequence(ONE_SHARD, 6)
    subscriber.release_rows(first, 0)
    assert subscriber.rows(ONE_SHARD) == {"changed": 0, "lost": 0}
    publisher.reset({"changed": 4}, 7, 2)
    await subscriber.wait_sequence(ONE_SHARD, 7)
    (second,) = subscriber.take_changes()
    assert (second.upserts, second.removes) == ({"changed": 4}, {"lost", "removed"})
    await end(*tasks)

"""Tests that table changes reach the reader coalesced per shard, and together for each
transaction.
"""

import asyncio

from cilia.table.changes import PendingChanges
from cilia.table.counters import SubscriberCounters
from cilia.table.shard import Change
from tests.fakes.clock import end, in_fake_time, now, settle


def change(shard: str, sequence: int, **rows: int) -> Change[str, int]:
    return Change(shard, sequence, dict(rows), frozenset())


def pending(assembly_seconds: float = 5.0) -> tuple[PendingChanges[str, int], SubscriberCounters]:
    counters = SubscriberCounters()
    return PendingChanges(assembly_seconds, counters), counters


@in_fake_time
async def test_state_subscriber_merges_pending_changes_per_shard() -> None:
    changes, counters = pending()
    changes.put([change("s", 5, a=1), change("t", 5, x=1), change("s", 6, b=2)])
    assert await changes.take() == [change("s", 6, a=1, b=2), change("t", 5, x=1)]
    assert counters.changes == 3


@in_fake_time
async def test_state_subscriber_read_blocks_until_changes_exist() -> None:
    changes, _ = pending()
    reading = asyncio.create_task(changes.take())
    changes.put([])
    await settle()
    assert not reading.done()
    changes.put([change("s", 5)])
    assert await reading == [change("s", 5)]
    again = asyncio.create_task(changes.take())
    await settle()
    assert not again.done()
    await end(again)


@in_fake_time
async def test_state_subscriber_delivers_whole_transaction_on_publisher_heartbeat() -> None:
    changes, counters = pending()
    changes.expect_others(6)
    changes.put([change("s", 6, a=1)])
    reading = asyncio.create_task(changes.take())
    await asyncio.sleep(1)
    assert not reading.done()
    changes.put([change("t", 6, b=1)])
    await settle()
    assert not reading.done()
    changes.reach(6)
    assert {each.shard for each in await reading} == {"s", "t"}
    assert (now(), counters.assembly_timeouts) == (1, 0)


@in_fake_time
async def test_older_publisher_heartbeat_does_not_release_pending_state_transaction() -> None:
    changes, _ = pending()
    changes.expect_others(6)
    changes.put([change("s", 6)])
    reading = asyncio.create_task(changes.take())
    await settle()
    changes.reach(5)
    await settle()
    assert not reading.done()
    changes.reach(7)
    await reading


@in_fake_time
async def test_state_transaction_is_delivered_immediately_if_its_heartbeat_arrived_first() -> None:
    changes, _ = pending()
    changes.reach(6)
    changes.expect_others(6)
    changes.put([change("s", 6)])
    await changes.take()
    assert now() == 0


@in_fake_time
async def test_state_subscriber_times_out_waiting_for_end_of_transaction_heartbeat() -> None:
    changes, counters = pending()
    changes.expect_others(6)
    changes.put([change("s", 6)])
    assert await changes.take() == [change("s", 6)]
    assert (now(), counters.assembly_timeouts) == (5, 1)
    changes.put([change("s", 7)])
    await changes.take()
    assert now() == 5, "the next is not delayed for it"


@in_fake_time
async def test_state_subscriber_delivers_immediately_if_transaction_grouping_is_off() -> None:
    changes, _ = pending(0.0)
    changes.expect_others(6)
    changes.put([change("s", 6)])
    await changes.take()
    assert now() == 0

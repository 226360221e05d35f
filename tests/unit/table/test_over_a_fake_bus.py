"""Tests a table's publisher and subscribers over a lossy fake bus, with a fake clock."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from cilia.contracts.tables import Table
from cilia.runtime.errors import Unavailable
from cilia.table.publisher import TablePublisher
from cilia.table.subscriber import ALL, TableSubscriber
from tests.fakes.bus import Broker, FakeBus, Sent
from tests.fakes.clock import end, in_fake_time, now, settle

NUMBERS = Table[int, int]("numbers", "tests", int, int, lambda key: str(key % 4))
SINGLE = Table[int, int]("single", "tests", int, int, str)
"""One shard for each key."""
Publisher = TablePublisher[int, int]
Subscriber = TableSubscriber[int, int]


def publisher(bus: FakeBus, **rows: int) -> Publisher:
    made = Publisher(bus, NUMBERS, clock=now)
    made.reset({int(key[1:]): row for key, row in rows.items()}, 5, 1)
    return made


def subscriber(bus: FakeBus, *shards: str) -> Subscriber:
    return Subscriber(bus, NUMBERS, shards or ALL, random=random.Random(1), clock=now)


@asynccontextmanager
async def running(*parts: Publisher | Subscriber) -> AsyncIterator[None]:
    loops = [
        loop for part in parts for loop in (part.loops().values() if isinstance(part, TablePublisher) else [part.run])
    ]
    tasks = [asyncio.ensure_future(loop()) for loop in loops]
    try:
        yield
    finally:
        await end(*tasks)


@dataclass
class Pair:
    """An owner of ``{1: 10}`` and a subscriber to every shard that has heard of it."""

    broker: Broker
    theirs: FakeBus
    owner: Publisher
    some: Subscriber


@asynccontextmanager
async def pair() -> AsyncIterator[Pair]:
    broker = Broker()
    theirs = broker.bus()
    owner, some = publisher(theirs, k1=10), subscriber(broker.bus())
    owner.lead()
    async with running(owner, some):
        await some.wait_complete()
        yield Pair(broker, theirs, owner, some)


def state(some: Subscriber) -> dict[int, int]:
    return {key: row for shard in some.shards for key, row in some.rows(shard).items()}


@in_fake_time
async def test_state_change_immediately_reaches_only_subscribers_of_its_shard() -> None:
    broker = Broker()
    owner, one, every = publisher(broker.bus(), k1=10, k2=20), subscriber(broker.bus(), "1"), subscriber(broker.bus())
    owner.lead()
    async with running(owner, one, every):
        await one.wait_complete()
        await every.wait_complete()
        assert (state(one), state(every)) == ({1: 10}, {1: 10, 2: 20})
        before = now()
        owner.commit(6, {1: 11, 2: 21})
        await one.wait_sequence("1", 6)
        await every.wait_sequence("2", 6)
        assert (state(one), state(every)) == ({1: 11}, {1: 11, 2: 21})
        assert now() == before


@in_fake_time
async def test_state_subscriber_resyncs_incrementally_when_heartbeat_reveals_lost_update() -> None:
    broker = Broker()
    owner, some = publisher(broker.bus(), k1=10, k5=50), subscriber(broker.bus(), "1")
    owner.lead()
    async with running(owner, some):
        await some.wait_complete()
        rows = some.counters.rows
        broker.loses = lambda message: ".delta." in message.subject
        owner.commit(6, {1: 11})
        async with asyncio.timeout(2):
            await some.wait_sequence("1", 6)
        assert state(some) == {1: 11, 5: 50}
        assert some.counters.rows == rows + 1


@in_fake_time
async def test_later_state_publisher_heartbeat_compensates_for_lost_heartbeats() -> None:
    broker = Broker()
    owner, some = publisher(broker.bus(), k1=10), subscriber(broker.bus())
    owner.lead()
    async with running(owner, some):
        await some.wait_complete()
        broker.loses = lambda message: ".delta." in message.subject or ".beacon." in message.subject
        owner.commit(6, {1: 11})
        owner.commit(7, {2: 22})
        await asyncio.sleep(4)
        assert state(some) == {1: 10}
        broker.loses = lambda _: False
        async with asyncio.timeout(3):
            await some.wait_sequence("1", 7)
            await some.wait_sequence("2", 7)
        assert state(some) == {1: 11, 2: 22}


@in_fake_time
async def test_state_subscriber_requests_lost_snapshot_again() -> None:
    broker = Broker()
    owner, some = publisher(broker.bus(), k1=10), subscriber(broker.bus(), "1")
    owner.lead()
    lost: list[Sent] = []
    broker.loses = lambda message: message.subject.startswith("_INBOX") and not lost and not lost.append(message)  # type: ignore[func-returns-value]
    async with running(owner, some), asyncio.timeout(10):
        await some.wait_complete()
    assert len(lost) == 1
    assert some.counters.requests == 2


@in_fake_time
async def test_state_snapshot_request_backs_off_without_publisher() -> None:
    broker = Broker()
    some = subscriber(broker.bus(), "1")
    async with running(some):
        await asyncio.sleep(60)
        assert 10 < some.counters.requests < 40
        assert not some.complete
        owner = publisher(broker.bus(), k1=10)
        async with running(owner), asyncio.timeout(10):
            await some.wait_complete()


@in_fake_time
async def test_any_publisher_replica_serves_state_snapshots_across_failover() -> None:
    broker = Broker()
    old, new = publisher(broker.bus(), k1=1), publisher(broker.bus(), k1=1)
    some = subscriber(broker.bus())
    old.lead()
    async with running(old, new, some):
        await some.wait_complete()
        asked = some.counters.requests
        old.follow()
        for each in (old, new):
            each.commit(6, {1: 2})
        new.lead()
        async with asyncio.timeout(2):
            await some.wait_sequence("1", 6)
        assert state(some) == {1: 2}
        assert some.counters.requests == asked


@in_fake_time
async def test_lagging_replica_delays_state_snapshot_until_it_has_requested_revision() -> None:
    broker = Broker()
    leader, lagging = publisher(broker.bus()), publisher(broker.bus())
    some = subscriber(broker.bus(), "1")
    async with running(lagging, some):
        await some.wait_complete()
        broker.loses = lambda message: ".delta." in message.subject
        async with running(leader):
            leader.lead()
            leader.commit(6, {1: 16})
            await asyncio.sleep(0.5)
        lagging.commit(6, {1: 16})
        async with asyncio.timeout(2):
            await some.wait_sequence("1", 6)
        assert some.counters.useless_answers == 0


@in_fake_time
async def test_one_publisher_heartbeat_revalidates_subscriber_state_after_reconnect() -> None:
    broker = Broker()
    theirs, mine = broker.bus(), broker.bus()
    owner, some = publisher(theirs, k1=10), subscriber(mine)
    owner.lead()
    async with running(owner, some):
        await some.wait_complete()
        asked = some.counters.requests
        mine.disconnect()
        await asyncio.sleep(5)
        mine.reconnect()
        await asyncio.sleep(5)
        assert some.counters.requests == asked
        mine.disconnect()
        owner.commit(6, {1: 11})
        await asyncio.sleep(1)
        mine.reconnect()
        async with asyncio.timeout(5):
            await some.wait_sequence("1", 6)
        assert state(some) == {1: 11}


@in_fake_time
async def test_disconnected_state_publisher_sends_changes_after_reconnect() -> None:
    async with pair() as both:
        both.theirs.disconnect()
        both.owner.commit(6, {1: 11})
        both.owner.commit(7, {1: 12})
        await asyncio.sleep(3)
        assert state(both.some) == {1: 10}
        both.theirs.reconnect()
        async with asyncio.timeout(2):
            await both.some.wait_sequence("1", 7)
        assert state(both.some) == {1: 12}


@in_fake_time
async def test_state_subscriber_recovers_from_failed_publish_after_next_heartbeat() -> None:
    async with pair() as both:
        await asyncio.sleep(0.5)

        async def refuse(message: Sent) -> None:
            if ".delta." in message.subject:
                raise Unavailable("bus", "its buffer is full")
            await Broker.route(both.broker, message)

        both.broker.route = refuse  # type: ignore[method-assign]
        both.owner.commit(6, {1: 11})
        async with asyncio.timeout(3):
            await both.some.wait_sequence("1", 6)
        assert both.owner.counters.failures == 1


@in_fake_time
async def test_state_publisher_sends_heartbeat_each_second_and_soon_after_updates() -> None:
    broker = Broker()
    owner = publisher(broker.bus(), k1=10)
    owner.lead()
    async with running(owner):
        await asyncio.sleep(10.5)
        regular = len([subject for subject in broker.subjects_sent() if subject == "beacon.numbers"])
        assert 10 <= regular <= 12
        owner.commit(6, {1: 11})
        await asyncio.sleep(0.15)
        assert len([subject for subject in broker.subjects_sent() if subject == "beacon.numbers"]) == regular + 1


@in_fake_time
async def test_state_change_larger_than_changelog_needs_no_subscriber_resync() -> None:
    broker = Broker()
    owner, some = Publisher(broker.bus(), NUMBERS, log_limit=10, clock=now), subscriber(broker.bus(), "0", "1")
    owner.reset({1: 10}, 5, 1)
    owner.lead()
    async with running(owner, some):
        await some.wait_complete()
        asked = some.counters.requests
        owner.commit(6, {key: key for key in range(200)})
        for sequence in range(7, 30):
            owner.commit(sequence, {2: sequence, 6: sequence, 10: sequence})
        await asyncio.sleep(20)
        assert (some.sequence("0"), some.sequence("1"), len(state(some))) == (29, 29, 100)
        assert some.counters.requests == asked


@dataclass
class Crowd:
    """An owner of a table with hundreds of changing shards a second, and a subscriber to few."""

    broker: Broker
    mine: FakeBus
    owner: Publisher
    some: Subscriber
    sequence: int = 5

    async def change_others(self, seconds: int) -> None:
        for _ in range(10 * seconds):
            self.sequence += 1
            self.owner.commit(
                self.sequence, {1000 + (self.sequence * 60 + at) % 50_000: self.sequence for at in range(60)}
            )
            await asyncio.sleep(0.1)


@asynccontextmanager
async def crowd(*shards: str) -> AsyncIterator[Crowd]:
    broker = Broker()
    mine = broker.bus()
    owner = Publisher(broker.bus(), SINGLE, clock=now)
    some = Subscriber(mine, SINGLE, shards, random=random.Random(1), clock=now)
    owner.reset(dict.fromkeys(range(100), 0), 5, 1)
    owner.lead()
    async with running(owner, some):
        await some.wait_complete()
        yield Crowd(broker, mine, owner, some)


@in_fake_time
async def test_busy_state_publisher_keeps_heartbeats_small_without_causing_resyncs() -> None:
    async with crowd("1", "2") as all_:
        await all_.change_others(5)
        before, asked = all_.owner.counters.beacon_bytes, all_.some.counters.requests
        await all_.change_others(10)
        assert (all_.owner.counters.beacon_bytes - before) / 10 < 1000, "bytes a second"
        assert all_.some.sequence("1") > all_.sequence - 5
        assert all_.some.counters.requests - asked <= 1
        all_.owner.commit(all_.sequence + 1, {1: 7})
        await settle()
        assert state(all_.some) == {1: 7, 2: 0}


@in_fake_time
async def test_lost_state_update_is_detected_by_next_update_or_within_one_minute(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("cilia.table.beacons.HEADS_AT_ONCE", 50)  # fewer than change between two beacons
    async with crowd("1", "2") as all_:
        await all_.change_others(2)
        all_.broker.loses = lambda message: message.subject.endswith((".delta.single.1", ".delta.single.2"))
        all_.sequence += 1
        all_.owner.commit(all_.sequence, {1: 7, 2: 7})
        await all_.change_others(1)
        all_.broker.loses = lambda _: False
        assert state(all_.some) == {1: 0, 2: 0}
        all_.sequence += 1
        all_.owner.commit(all_.sequence, {1: 8})
        await all_.change_others(1)
        assert state(all_.some) == {1: 8, 2: 0}
        await all_.change_others(60)
        assert state(all_.some) == {1: 8, 2: 7}


@in_fake_time
async def test_state_subscriber_that_dropped_messages_resyncs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.table.beacons.HEADS_AT_ONCE", 50)
    async with crowd("1", "2") as all_:
        await all_.change_others(2)
        all_.broker.loses = lambda message: message.subject.endswith(".delta.single.1")
        all_.sequence += 1
        all_.owner.commit(all_.sequence, {1: 7})
        await all_.change_others(1)
        all_.mine.counters.slow_consumer_drops += 1
        await all_.change_others(8)
        assert state(all_.some) == {1: 7, 2: 0}


@in_fake_time
async def test_many_state_shards_are_fetched_in_one_request() -> None:
    async with crowd(*map(str, range(100))) as all_:
        assert len(state(all_.some)) == 100
        assert all_.some.counters.requests == 1


@in_fake_time
async def test_standby_state_publisher_sends_no_updates_or_heartbeats() -> None:
    broker = Broker()
    owner = publisher(broker.bus(), k1=10)
    async with running(owner):
        await asyncio.sleep(5)
        owner.commit(6, {1: 11})
        await settle()
        assert broker.sent == []
        owner.lead()
        await settle()
        assert "delta.numbers.1" in broker.subjects_sent()


@in_fake_time
async def test_state_shard_subscriptions_can_change_at_any_time() -> None:
    broker = Broker()
    owner, some = publisher(broker.bus(), k1=10, k2=20), subscriber(broker.bus(), "1")
    owner.lead()
    async with running(owner, some):
        await some.wait_complete()
        changes = some.changes()
        await anext(changes)
        some.add_shard("2")
        assert not some.complete
        [change] = await anext(changes)
        assert (change.upserts, change.full) == ({2: 20}, True)
        some.drop_shard("1")
        [gone] = await anext(changes)
        assert (set(gone.removes), gone.full) == ({1}, True)
        owner.commit(6, {1: 11})
        await asyncio.sleep(2)
        assert state(some) == {2: 20}


@in_fake_time
async def test_state_subscriber_skips_malformed_message() -> None:
    broker = Broker()
    theirs = broker.bus()
    owner, some = publisher(theirs, k1=10), subscriber(broker.bus(), "1")
    owner.lead()
    async with running(owner, some):
        await some.wait_complete()
        for subject in (theirs.subjects.delta(NUMBERS, "1"), theirs.subjects.beacon(NUMBERS)):
            await theirs.publish(subject, b"\xc1")
        await theirs.publish(theirs.subjects.snapshot(NUMBERS, "1"), b"\xc1", reply="_INBOX.x")
        owner.commit(6, {1: 11})
        await some.wait_sequence("1", 6)
        assert state(some) == {1: 11}


@in_fake_time
async def test_state_subscribers_converge_after_random_message_loss() -> None:
    chance = random.Random(5)
    broker = Broker()
    connections = [broker.bus() for _ in range(2)]
    owners = [publisher(each) for each in connections]
    buses = [broker.bus() for _ in range(4)]
    followers = [subscriber(each) for each in buses[:2]] + [subscriber(each, "0", "1", "2", "3") for each in buses[2:]]
    owners[0].lead()
    rows: dict[int, int] = {}
    async with running(*owners, *followers):
        broker.loses = lambda _: chance.random() < 0.3
        for sequence in range(6, 300):
            key, row = chance.randrange(40), chance.randrange(9)
            rows[key] = row
            for owner in owners:
                owner.commit(sequence, {key: row})
            if chance.random() < 0.02:
                owners.reverse()
                owners[0].lead()
                owners[1].follow()
            if chance.random() < 0.05:
                some = chance.choice([*buses, *connections])
                if some.connected:
                    some.disconnect()
                else:
                    some.reconnect()
            await asyncio.sleep(chance.random() * 0.2)
        broker.loses = lambda _: False
        for bus in (*buses, *connections):
            if not bus.connected:
                bus.reconnect()
        async with asyncio.timeout(15):
            for each in followers:
                for shard in "0123":
                    await each.wait_sequence(shard, 299)
        assert [state(each) for each in followers] == [rows] * 4


@in_fake_time
async def test_state_subscriber_retries_absent_optional_publisher_only_after_its_heartbeat() -> None:
    broker = Broker()
    some = Subscriber(broker.bus(), NUMBERS, ["1"], is_optional=True, clock=now)
    async with running(some):
        await asyncio.sleep(600)
        assert some.counters.requests == 1
        owner = publisher(broker.bus(), k1=10)
        owner.lead()
        async with running(owner), asyncio.timeout(3):
            await some.wait_complete()
        assert state(some) == {1: 10}


@in_fake_time
async def test_lost_state_update_is_detected_within_seconds_despite_rare_idle_heartbeats() -> None:
    async with pair() as both:
        await asyncio.sleep(30)
        both.broker.sent.clear()
        await asyncio.sleep(61)
        assert both.broker.subjects_sent() in (["beacon.numbers"] * 6, ["beacon.numbers"] * 7)
        both.broker.loses = lambda _: True
        both.owner.commit(6, {1: 11})
        await asyncio.sleep(0.5)
        both.broker.loses = lambda _: False
        await asyncio.sleep(1)
        assert state(both.some) == {1: 11}


@in_fake_time
async def test_idle_state_publisher_immediately_announces_new_revision_without_changes() -> None:
    async with pair() as both:
        await asyncio.sleep(33)
        both.owner.commit(6, {})
        await asyncio.sleep(0.2)
        assert both.some.sequence("1") == 6

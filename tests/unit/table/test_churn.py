"""Batching of a busy table's deltas, in fake time."""

import asyncio

import pytest

from cilia.table.churn import ChurnPublisher, SparseBeaconPublisher
from cilia.table.subscriber import ALL, TableSubscriber
from tests.fakes.bus import Broker
from tests.fakes.clock import in_fake_time, now
from tests.unit.table.test_over_a_fake_bus import SINGLE, running


@in_fake_time
async def test_state_publisher_batches_updates_only_under_sustained_churn() -> None:
    broker = Broker()
    owner, reader = (
        ChurnPublisher(broker.bus(), SINGLE, clock=now),
        TableSubscriber(broker.bus(), SINGLE, ALL, clock=now),
    )
    owner.reset({}, 1, 1)
    owner.lead()

    async def count_batches(changes: int) -> int:
        before = owner.counters.batches
        for _ in range(changes):
            sequence = owner.changelog.sequence + 1
            owner.commit(sequence, {sequence % 16: sequence})
            await asyncio.sleep(0.02)
        return owner.counters.batches - before

    async with running(owner, reader):
        await reader.wait_complete()
        requests = reader.counters.requests
        assert await count_batches(300) == 300
        await count_batches(100)
        assert await count_batches(100) <= 8
        await asyncio.sleep(2)
        assert await count_batches(5) == 5
        assert (reader.rows("10"), reader.counters.requests) == ({10: 506}, requests)


@pytest.mark.parametrize("kind", [SparseBeaconPublisher, ChurnPublisher])
@in_fake_time
async def test_state_publisher_sends_one_heartbeat_per_second_under_sustained_churn(
    kind: type[SparseBeaconPublisher[int, int]],
) -> None:
    broker = Broker()
    owner, reader = kind(broker.bus(), SINGLE, clock=now), TableSubscriber(broker.bus(), SINGLE, ["1"], clock=now)
    owner.reset({}, 1, 1)
    owner.lead()
    beacons = []
    async with running(owner, reader):
        await reader.wait_complete()
        requests = reader.counters.requests
        for sequence in range(2, 1002):
            owner.commit(sequence, {2: sequence})
            await asyncio.sleep(0.02)
            beacons.append(owner.counters.beacons)
        assert beacons[50] >= 9
        assert 9 <= beacons[-1] - beacons[-501] <= 11
        await asyncio.sleep(1.3)
        assert (reader.sequence("1"), reader.counters.requests) == (1001, requests)

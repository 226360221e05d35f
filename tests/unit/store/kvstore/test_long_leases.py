"""Long leases of single and starved leaders, and standbys that shorten them; in fake time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from cilia.runtime.concurrency.lease_timing import STARVED_SECONDS, LeaseTiming
from cilia.store.kvstore import Election, Txn, put, value_is
from cilia.store.kvstore.election import LONG_LEASE_SECONDS
from tests.fakes.clock import end, in_fake_time, now
from tests.fakes.etcd import FakeEtcd


@asynccontextmanager
async def candidate(etcd: FakeEtcd, name: str, *, is_starved: bool = False) -> AsyncIterator[Election]:
    """Run a single replica, or one of several starved replicas."""
    timing = LeaseTiming(now)
    if is_starved:
        timing.record_stall()
        timing.record_stall()
    election = Election(etcd, "leader", name, prefers_long_lease=not is_starved, timing=timing, clock=now)
    task = asyncio.create_task(election.run())
    try:
        await asyncio.sleep(0.2)
        yield election
    finally:
        await end(task)


async def seconds_left(etcd: FakeEtcd) -> int:
    return await etcd.time_to_live(etcd.records["leader"].lease)


@in_fake_time
async def test_leader_without_standby_keeps_leadership_while_etcd_stalls_repeatedly() -> None:
    etcd = FakeEtcd(now)
    async with candidate(etcd, "a") as a:
        term = a.term
        for etcd.away, seconds in [(True, 6), (False, 1)] * 10:
            await asyncio.sleep(seconds)
            assert (a.leading, a.term) == (True, term)


@in_fake_time
async def test_hung_leader_with_long_lease_is_replaced_within_three_seconds() -> None:
    etcd = FakeEtcd(now)
    await etcd.put("leader", b"a", await etcd.grant(LONG_LEASE_SECONDS))
    async with candidate(etcd, "b") as b:
        await asyncio.sleep(2.7)
        assert b.leading
        assert not (await etcd.txn(Txn((value_is("leader", b"a"),), (put("row", b""),)))).succeeded


@in_fake_time
async def test_leader_switches_to_short_election_lease_when_standby_joins() -> None:
    etcd = FakeEtcd(now)
    async with candidate(etcd, "a") as a, candidate(etcd, "b") as b:
        revision = etcd.revision
        for _ in range(100):
            assert (a.leading, b.leading, a.term, etcd.revision) == (True, False, revision, revision)
            assert await seconds_left(etcd) <= 2
            await asyncio.sleep(0.3)
        etcd.away = True
        await asyncio.sleep(2)
        assert not a.leading


@in_fake_time
async def test_cpu_starved_standby_shortens_leader_lease_only_after_recovering() -> None:
    etcd = FakeEtcd(now)
    async with candidate(etcd, "a", is_starved=True) as a, candidate(etcd, "b", is_starved=True):
        await asyncio.sleep(STARVED_SECONDS - 1)
        assert await seconds_left(etcd) > 2
        await asyncio.sleep(3)
        assert await seconds_left(etcd) <= 2
        assert a.leading


@in_fake_time
async def test_leader_restarted_with_same_name_regains_leadership_immediately() -> None:
    etcd = FakeEtcd(now)
    await etcd.put("leader", b"a", await etcd.grant(LONG_LEASE_SECONDS))
    async with candidate(etcd, "a") as a:
        assert a.leading

"""Tests that leader election never yields two leaders when leases, candidates or etcd fail."""

import asyncio
import functools
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Election
from tests.fakes.clock import end, in_fake_time, now
from tests.fakes.etcd import FakeEtcd

TTL = 5


@asynccontextmanager
async def standing(etcd: FakeEtcd, *names: str) -> AsyncIterator[dict[str, tuple[Election, "asyncio.Task[None]"]]]:
    candidates = {name: Election(etcd, "leader", name, ttl_seconds=TTL, clock=now) for name in names}
    running = {name: (each, asyncio.create_task(each.run())) for name, each in candidates.items()}
    try:
        yield running
    finally:
        await end(*(task for _, task in running.values()))


def leaders(candidates: dict[str, tuple[Election, "asyncio.Task[None]"]]) -> list[str]:
    return [name for name, (election, _) in candidates.items() if election.leading]


@in_fake_time
async def test_leader_election_keeps_exactly_one_leader_while_it_is_alive() -> None:
    etcd = FakeEtcd(now)
    async with standing(etcd, "a", "b", "c") as candidates:
        await asyncio.sleep(1)
        first = leaders(candidates)
        assert len(first) == 1
        for _ in range(100):
            await asyncio.sleep(1)
            assert leaders(candidates) == first
        assert etcd.value("leader") == first[0].encode()


@in_fake_time
async def test_resigning_leader_is_replaced_immediately() -> None:
    etcd = FakeEtcd(now)
    async with standing(etcd, "a", "b") as candidates:
        await asyncio.sleep(1)
        [first] = leaders(candidates)
        _, task = candidates[first]
        await end(task)
        assert etcd.value("leader") is None
        await asyncio.sleep(TTL / 5)
        assert leaders(candidates) == ["b" if first == "a" else "a"]


@in_fake_time
async def test_dead_leader_is_replaced_after_lease_expiry() -> None:
    etcd = FakeEtcd(now)
    lease = await etcd.grant(TTL)
    await etcd.put("leader", b"dead", lease)
    async with standing(etcd, "b") as candidates:
        await asyncio.sleep(TTL - 0.1)
        assert leaders(candidates) == []
        await asyncio.sleep(TTL / 5 + 0.2)
        assert leaders(candidates) == ["b"]


@in_fake_time
async def test_partitioned_leader_steps_down_before_lease_expires() -> None:
    etcd = FakeEtcd(now)
    async with standing(etcd, "a") as candidates:
        await asyncio.sleep(1)
        assert leaders(candidates) == ["a"]
        etcd.away = True
        await asyncio.sleep(TTL + 0.1)
        assert leaders(candidates) == []
        etcd.away = False
        await asyncio.sleep(2 * TTL / 5 + 0.1)
        assert leaders(candidates) == ["a"], "it stands again, with another lease"


@in_fake_time
async def test_etcd_outage_shorter_than_lease_keeps_leader() -> None:
    etcd = FakeEtcd(now)
    async with standing(etcd, "a", "b") as candidates:
        await asyncio.sleep(1)
        first = leaders(candidates)
        etcd.away = True
        await asyncio.sleep(TTL / 2)
        etcd.away = False
        for _ in range(20):
            await asyncio.sleep(0.5)
            assert leaders(candidates) == first


@in_fake_time
async def test_failed_etcd_lease_renewal_is_logged(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    etcd = FakeEtcd(now)
    async with standing(etcd, "a"):
        await asyncio.sleep(1)
        monkeypatch.setattr(etcd, "keep_alive", lambda _: asyncio.sleep(3600))
        await asyncio.sleep(TTL)
    assert "failed to renew the etcd lease of leader key leader, will retry: no answer" in caplog.messages


@in_fake_time
async def test_lost_etcd_lease_ends_leadership_at_next_renewal() -> None:
    etcd = FakeEtcd(now)
    async with standing(etcd, "a") as candidates:
        await asyncio.sleep(1)
        record = await etcd.get("leader")
        assert record is not None
        etcd.end_lease(record.lease)
        await asyncio.sleep(3 * TTL / 5)
        assert leaders(candidates) == ["a"]
        again = await etcd.get("leader")
        assert again is not None
        assert again.lease != record.lease


@in_fake_time
async def test_election_candidate_recognises_own_leader_key_after_lost_response() -> None:
    """The transaction fails on the way back, though etcd carried it out."""
    etcd = FakeEtcd(now)

    def carried_out() -> None:
        etcd.set("leader", b"a", 1)  # the lease that it was granted first

    etcd.before_txn.append(carried_out)
    etcd.failures.append(Unavailable("etcd", "no answer"))
    async with standing(etcd, "a") as candidates:
        await asyncio.sleep(2 * TTL)
        assert leaders(candidates) == ["a"]


@in_fake_time
async def test_leaders_never_overlap_under_random_failures() -> None:
    etcd, chance = FakeEtcd(now), random.Random(2)
    async with standing(etcd, "a", "b", "c") as candidates:
        seen = set()
        for _ in range(400):
            await asyncio.sleep(0.3)
            etcd.away = chance.random() < 0.6 if chance.random() < 0.2 else etcd.away
            now_leading = leaders(candidates)
            assert len(now_leading) <= 1
            seen.update(now_leading)
    assert seen


@in_fake_time
async def test_unhealthy_leader_steps_down_immediately() -> None:
    etcd, ailing = FakeEtcd(now), {"a": "", "b": ""}
    candidates = {
        name: Election(
            etcd, "leader", name, ttl_seconds=TTL, clock=now, unfit=functools.partial(ailing.__getitem__, name)
        )
        for name in ailing
    }
    tasks = [asyncio.create_task(each.run()) for each in candidates.values()]
    await asyncio.sleep(1)
    [first] = [name for name, each in candidates.items() if each.leading]
    other = "b" if first == "a" else "a"
    ailing[first] = "the bus is away"
    assert not candidates[first].leading
    await asyncio.sleep(0.5)
    assert candidates[other].leading
    ailing[other] = "the bus is away"
    await asyncio.sleep(1)
    assert etcd.value("leader") is None, "nobody could do the work"
    ailing[first] = ""
    await asyncio.sleep(0.5)
    assert candidates[first].leading
    await end(*tasks)


@in_fake_time
async def test_standby_election_candidate_writes_nothing_to_etcd() -> None:
    etcd = FakeEtcd(now)
    async with standing(etcd, *"abcde") as candidates:
        await asyncio.sleep(1)
        assert len(leaders(candidates)) == 1
        etcd.set("other", b"")
        etcd.forget_history()
        await asyncio.sleep(1)
        written, transactions = etcd.revision, etcd.transactions
        await asyncio.sleep(100)
        assert (etcd.revision, etcd.transactions) == (written, transactions)


@in_fake_time
async def test_standby_election_candidate_waits_without_retries_after_etcd_compaction() -> None:
    etcd = FakeEtcd(now)
    await etcd.put("leader", b"old")
    etcd.set("other", b"")
    etcd.forget_history()
    async with standing(etcd, "a"):
        await asyncio.sleep(1)
        transactions = etcd.transactions
        await asyncio.sleep(100)
        assert etcd.transactions == transactions


@in_fake_time
async def test_leader_steps_down_when_its_etcd_election_key_is_deleted() -> None:
    """As after a restore from a backup that was made in between."""
    etcd = FakeEtcd(now)
    async with standing(etcd, "a", "b") as candidates:
        await asyncio.sleep(1)
        etcd.remove("leader")
        await asyncio.sleep(2 * TTL)
        assert len(leaders(candidates)) == 1

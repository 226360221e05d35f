"""Tests that leader-only tasks start and stop with a replica's leadership."""

import asyncio
from contextlib import suppress

import msgspec
import pytest

from cilia.contracts.tables import ONE_SHARD, Table
from cilia.runtime.errors import BadConfig, Unavailable
from cilia.store.replica.config import ReplicaConfig
from cilia.store.replica.leadership import publish_while_elected, run_while_elected
from cilia.table.publisher import TablePublisher
from tests.fakes.bus import Broker
from tests.fakes.clock import end, in_fake_time, now
from tests.fakes.election import Candidate

WORDS = Table[str, str]("words", "tests", str, str, lambda _: ONE_SHARD)


class Work:
    """Work of the elected replica; notes when it began and ended."""

    def __init__(self) -> None:
        self.log: list[tuple[str, float]] = []
        self.failure: Exception | None = None

    async def run(self) -> None:
        self.log.append(("begins", round(now(), 1)))
        try:
            await asyncio.sleep(1)
            if self.failure is not None:
                raise self.failure
            await asyncio.Event().wait()
        finally:
            self.log.append(("ends", round(now(), 1)))


@in_fake_time
async def test_leader_only_task_restarts_on_immediate_reelection() -> None:
    candidate, work = Candidate(leading=True), Work()
    running = asyncio.create_task(run_while_elected(candidate, work.run))
    await asyncio.sleep(5)
    candidate.term += 1
    await asyncio.sleep(5)
    assert [act for act, _ in work.log] == ["begins", "ends", "begins"]
    await end(running)


@in_fake_time
async def test_leader_only_task_that_ignores_cancellation_is_cancelled_again() -> None:
    candidate, work = Candidate(leading=True), Work()

    async def deaf_once() -> None:
        with suppress(asyncio.CancelledError):
            await work.run()
        await work.run()

    running = asyncio.create_task(run_while_elected(candidate, deaf_once))
    await asyncio.sleep(5)
    candidate.leading = False
    await asyncio.sleep(60)
    assert [act for act, _ in work.log] == ["begins", "ends", "begins", "ends"]
    await end(running)


@in_fake_time
async def test_leader_task_starts_and_stops_with_leadership() -> None:
    candidate, work = Candidate(), Work()
    running = asyncio.create_task(run_while_elected(candidate, work.run))
    await asyncio.sleep(5)
    assert work.log == []
    candidate.leading = True
    await asyncio.sleep(5)
    candidate.leading = False
    await asyncio.sleep(5)
    assert [act for act, _ in work.log] == ["begins", "ends"]
    assert work.log[1][1] - work.log[0][1] == pytest.approx(5, abs=0.1)
    candidate.leading = True
    await asyncio.sleep(1)
    assert [act for act, _ in work.log] == ["begins", "ends", "begins"]
    await end(running)
    assert work.log[-1][0] == "ends"


@in_fake_time
async def test_leader_task_retries_unavailable_error_with_backoff() -> None:
    candidate, work = Candidate(leading=True), Work()
    work.failure = Unavailable("etcd", "gone")
    running = asyncio.create_task(run_while_elected(candidate, work.run))
    await asyncio.sleep(20)
    assert 4 <= [act for act, _ in work.log].count("begins") <= 20
    work.failure = None
    await asyncio.sleep(10)
    assert work.log[-1][0] == "begins"
    await end(running)


@in_fake_time
async def test_unexpected_leader_task_error_propagates() -> None:
    candidate, work = Candidate(leading=True), Work()
    work.failure = ValueError("a bug")
    with pytest.raises(ValueError, match="a bug"):
        await run_while_elected(candidate, work.run)


@in_fake_time
async def test_replica_publishes_state_while_it_is_leader() -> None:
    candidate, publisher = Candidate(), TablePublisher(Broker().bus(), WORDS)
    running = asyncio.create_task(publish_while_elected(candidate, (publisher,)))
    seen = []
    for leading in (False, True, True, False):
        candidate.leading = leading
        await asyncio.sleep(0.01)
        seen.append(publisher.changelog.leading)
    assert seen == [False, True, True, False]
    await end(running)


@pytest.mark.parametrize("field", ["concurrency", "election_seconds"])
def test_zero_is_rejected_for_settings_that_must_be_positive(field: str) -> None:
    with pytest.raises(BadConfig, match=f"'{field}' = 0 .*must be above 0"):
        msgspec.structs.replace(ReplicaConfig(), **{field: 0})

"""Watches against a real etcd."""

import asyncio
from contextlib import aclosing

import pytest

from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Batch, Etcd, Txn, put
from cilia.store.kvstore.watch import MAX_PROBES, _read_response
from laboratory.programs.servers import Server
from tests.fakes.clock import in_fake_time


async def test_etcd_watch_delivers_fragmented_revision_as_one_batch(etcd: Etcd) -> None:
    """A watch that catches up is sent far more than etcd's message size, so etcd cuts anywhere."""
    value = bytes(20_000)
    wanted = {}
    for group in range(12):
        operations = [put(f"f/{group}/{number}", value) for number in range(50)]
        wanted[(await etcd.txn(Txn((), operations))).revision] = len(operations)
    seen: dict[int, int] = {}
    async with asyncio.timeout(30), aclosing(etcd.watch("f/", 1)) as batches:
        async for batch in batches:
            revisions = {event.revision for event in batch.events}
            assert revisions.isdisjoint(seen)
            assert batch.revision == max(revisions)
            for event in batch.events:
                seen[event.revision] = seen.get(event.revision, 0) + 1
            if len(seen) == len(wanted):
                break
    assert seen == wanted


async def test_etcd_watch_delivers_deletes_and_puts_in_revision_order(etcd: Etcd) -> None:
    first = await etcd.put("o/1", b"x")
    await etcd.delete("o/1")
    await etcd.put("p/1", b"elsewhere")
    await etcd.put("o/1", b"y")
    events = []
    async with asyncio.timeout(30), aclosing(etcd.watch("o/", first)) as batches:
        async for batch in batches:
            events += [(event.revision - first, event.removed, event.record.value) for event in batch.events]
            if len(events) == 3:
                break
    assert events == [(0, False, b"x"), (1, True, b""), (3, False, b"y")]


@pytest.mark.parametrize("ahead", [0, 1, 5])
async def test_idle_etcd_watch_stays_open_for_any_start_revision(etcd: Etcd, ahead: int) -> None:
    """Newer etcd ignores progress requests until it has reached a watch's start revision."""
    start = await etcd.put("elsewhere", b"") + ahead
    async with aclosing(etcd.watch_once("i/", start)) as batches:
        for _ in range(MAX_PROBES + 2):
            assert await anext(batches) == Batch(start - 1, ())


async def test_etcd_watch_from_a_future_revision_skips_earlier_events(etcd: Etcd) -> None:
    start = await etcd.put("i/0", b"") + 3
    async with asyncio.timeout(30), aclosing(etcd.watch_once("i/", start)) as batches:
        await anext(batches)
        for number in (1, 2, 3):
            await etcd.put(f"i/{number}", b"")
        while not (batch := await anext(batches)).events:
            assert batch.revision == start - 1
    assert [event.key for event in batch.events] == ["i/3"]


async def test_idle_etcd_watch_survives_compaction_at_current_revision(etcd: Etcd) -> None:
    revision = await etcd.put("i/0", b"")
    await etcd.compact(revision)
    async with aclosing(etcd.watch_once("i/", revision + 1)) as batches:
        assert [await anext(batches) for _ in range(2)] == [Batch(revision, ())] * 2


async def test_an_idle_watch_fails_when_etcd_hangs(etcd: Etcd, server: Server) -> None:
    async with aclosing(etcd.watch_once("i/", await etcd.put("i/0", b"") + 1)) as batches:
        await anext(batches)
        server.freeze()
        with pytest.raises(Unavailable, match="the watch stopped responding"):
            await anext(batches)
        server.thaw()


class _EndingStream:
    """Stream that has ended when it is asked for progress, while its read hasn't heard of that."""

    async def read(self) -> None:
        await asyncio.Event().wait()

    async def write(self, _request: object) -> None:
        raise asyncio.InvalidStateError("RPC already finished.")


@in_fake_time
async def test_etcd_watch_closed_during_progress_request_raises_unavailable() -> None:
    with pytest.raises(Unavailable, match="the watch ended"):
        await _read_response(_EndingStream())


class _SlowStream:
    """Stream whose answer takes seven seconds."""

    async def read(self) -> str:
        return await asyncio.sleep(7, "answer")

    async def write(self, _request: object) -> None:
        pass


@in_fake_time
async def test_slow_etcd_watch_response_fails_unless_timeout_is_extended() -> None:
    with pytest.raises(Unavailable, match="stopped responding"):
        await _read_response(_SlowStream(), 3)
    assert await _read_response(_SlowStream(), 4) == "answer"

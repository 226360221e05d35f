"""Tests that the informer turns etcd updates into ordered commits of every table."""

import asyncio
from collections.abc import Iterable
from typing import Any

import pytest

from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.tables import ONE_SHARD, Table
from cilia.store.kvstore import Changes, Event, Record, Reset
from cilia.store.replica.cache import RowChange
from cilia.store.replica.informer import Informer, apply_events
from cilia.store.replica.mirror import Mirror
from cilia.store.replica.unreadable import Unreadable
from cilia.table.publisher import TablePublisher
from tests.fakes.bus import Broker
from tests.fakes.clock import end, in_fake_time, settle
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")
WORDS = Table[str, str]("words", "tests", str, str, lambda _: ONE_SHARD)
SIZES = Table[str, int]("sizes", "tests", str, int, lambda _: ONE_SHARD)


class WordCache:
    """A cache of two tables: words by name, and their lengths."""

    def __init__(self) -> None:
        self.cleared = 0
        self.revisions: list[int] = []

    def clear(self) -> None:
        self.cleared += 1

    def put(self, key: str, value: bytes, revision: Revision) -> Iterable[RowChange[Any, Any]]:
        word = value.decode()
        self.revisions.append(revision)
        name = key.rpartition("/")[2]
        return (RowChange(WORDS, name, word), RowChange(SIZES, name, len(value)))

    def delete(self, key: str) -> Iterable[RowChange[Any, Any]]:
        name = key.rpartition("/")[2]
        return (RowChange(WORDS, name, None), RowChange(SIZES, name, None))


def informer(etcd: FakeEtcd) -> tuple[Informer, "TablePublisher[str, str]", "TablePublisher[str, int]"]:
    bus = Broker().bus()
    words, sizes = TablePublisher(bus, WORDS), TablePublisher(bus, SIZES)
    etcd.begin_history(6)
    return Informer(Mirror(etcd, KEYS, "tests"), (KEYS.nodes,), WordCache(), (words, sizes)), words, sizes


def record(name: str, value: bytes, revision: int) -> Record:
    return Record(KEYS.nodes + name, value, revision, revision)


def test_etcd_informer_snapshot_resets_all_published_state_with_new_epoch() -> None:
    some, words, sizes = informer(FakeEtcd())
    some.take(Reset(9, (record("a", b"one", 4), record("b", b"three", 8))))
    assert words.changelog.rows == {ONE_SHARD: {"a": "one", "b": "three"}}
    assert sizes.changelog.rows == {ONE_SHARD: {"a": 3, "b": 5}}
    assert {(each.changelog.epoch, each.changelog.sequence) for each in (words, sizes)} == {(7, 9)}


def test_etcd_event_batch_becomes_one_ordered_commit_per_state_table() -> None:
    some, words, sizes = informer(FakeEtcd())
    some.take(Reset(5, (record("a", b"one", 4),)))
    events = (
        Event(record("b", b"x", 6), False),
        Event(record("b", b"longer", 7), False),
        Event(record("a", b"", 8), True),
    )
    some.take(Changes(5, 8, events))
    assert words.changelog.rows == {ONE_SHARD: {"b": "longer"}}
    assert words.changelog.changes(ONE_SHARD, 5) == {"b": "longer", "a": None}
    assert sizes.changelog.changes(ONE_SHARD, 5) == {"b": 6, "a": None}


def test_empty_etcd_event_batch_advances_revision_of_every_state_table() -> None:
    some, words, sizes = informer(FakeEtcd())
    some.take(Reset(5, ()))
    some.take(Changes(5, 11, ()))
    assert (words.changelog.sequence, sizes.changelog.sequence) == (11, 11)


def test_etcd_informer_reset_clears_cache_before_applying_events() -> None:
    cache = WordCache()
    apply_events(cache, Reset(9, (record("a", b"1", 4), record("b", b"2", 8))), Unreadable())
    apply_events(
        cache, Changes(9, 12, (Event(record("a", b"2", 11), False), Event(record("b", b"", 12), True))), Unreadable()
    )
    assert (cache.cleared, cache.revisions) == (1, [4, 8, 11])


@in_fake_time
async def test_etcd_informer_is_ready_after_snapshot_then_applies_changes() -> None:
    etcd = FakeEtcd()
    etcd.set(KEYS.nodes + "a", b"one")
    some, words, _ = informer(etcd)
    assert not some.ready.is_set()
    running = asyncio.create_task(some.run())
    await some.ready.wait()
    assert words.changelog.rows == {ONE_SHARD: {"a": "one"}}
    etcd.set(KEYS.nodes + "b", b"two")
    etcd.remove(KEYS.nodes + "a")
    await settle()
    assert words.changelog.rows == {ONE_SHARD: {"b": "two"}}
    etcd.forget_history()
    etcd.set(KEYS.nodes + "c", b"three")
    await settle()
    assert words.changelog.rows == {ONE_SHARD: {"b": "two", "c": "three"}}
    await end(running)


def test_etcd_informer_skips_unreadable_value_with_one_log_message(caplog: pytest.LogCaptureFixture) -> None:
    some, words, _ = informer(FakeEtcd())
    some.take(Reset(9, (record("a", b"one", 4), record("b", b"\xff", 8), record("c", b"\xff", 8))))
    some.take(Changes(9, 10, (Event(record("b", b"\xfe", 10), False), Event(record("d", b"four", 10), False))))
    assert words.changelog.rows == {ONE_SHARD: {"a": "one", "d": "four"}}
    assert (len(some.unreadable), caplog.text.count("nodes/b can't be read")) == (2, 1)
    some.take(Changes(10, 11, (Event(record("b", b"two", 11), False), Event(record("c", b"", 11), True))))
    assert words.changelog.rows == {ONE_SHARD: {"a": "one", "b": "two", "d": "four"}}
    assert len(some.unreadable) == 0

"""Tests the journal and database of past cluster state against a model that keeps every state."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from cilia.contracts.tables import POLICIES, PolicyObject
from cilia.contracts.timeline import ListAt, PolicyMoment
from cilia.runtime.errors import Refused
from services.hubble.history.config import Retention
from services.hubble.history.database import used_bytes
from services.hubble.history.timeline.journal import Journal, RowChange
from services.hubble.history.timeline.reading import read_page, read_timeline
from services.hubble.history.timeline.recorder import SCHEMA, append, trim

SECOND = 10**9


class Recording:
    """Table of policies with its journal and database; times are seconds, the first is 11."""

    def __init__(self, sql: sqlite3.Connection) -> None:
        self.sql = sql
        self.rows: dict[str, PolicyObject] = {}
        self.journal = Journal(lambda: {POLICIES.name: dict(self.rows)})
        self.tick(10, 11)

    def put(self, second: int, key: str, document: str | None) -> None:
        self.rows.pop(key, None)
        if document is not None:
            self.rows[key] = PolicyObject("NetworkPolicy", "shop", key, document, "ann")
        self.journal.add(RowChange(second * SECOND, POLICIES.name, key, self.rows.get(key)))

    def tick(self, *seconds: int) -> None:
        for second in seconds:
            self.journal.confirm(second * SECOND)
            if (entry := self.journal.take()) and not append(self.sql, entry):
                self.journal.interrupt()

    def at(self, second: int) -> dict[str, PolicyObject]:
        pages = [read_page(self.sql, POLICIES, ListAt(second * SECOND))]
        while pages[-1].next:
            pages.append(read_page(self.sql, POLICIES, ListAt(second * SECOND, pages[-1].next)))
        assert all(sum(len(row.document) for _, row in page.items) < 500_000 for page in pages)
        return {key: row for page in pages for key, row in page.items}

    @property
    def spans(self) -> list[tuple[int, int]]:
        return [(each.since_ns // SECOND, each.until_ns // SECOND) for each in read_timeline(self.sql).spans]


@pytest.fixture
def recording(tmp_path: Path) -> Iterator[Recording]:
    with closing(sqlite3.connect(tmp_path / "timeline")) as sql:
        sql.executescript(f"PRAGMA synchronous = OFF; {SCHEMA}")
        yield Recording(sql)


@pytest.mark.parametrize("seed", range(5))
def test_cluster_state_history_returns_correct_state_at_every_recorded_time(recording: Recording, seed: int) -> None:
    random, states = Random(seed), {}
    for second in range(12, 300):
        for _ in range(random.randrange(4)):
            recording.put(second, random.choice("abc'\""), random.choice(("1", "2", None)))
        states[second] = dict(recording.rows)
        if random.random() < 0.05:
            recording.journal.interrupt()
        if random.random() < 0.7:
            recording.tick(second)
            trim(recording.sql, Retention(1 << 30, 200 * SECOND), second * SECOND)
    covered = {second for since, until in recording.spans for second in range(since, until + 1)}
    assert 100 < len(covered) < 200
    for second, state in states.items():
        if second in covered:
            assert recording.at(second) == state
        else:
            with pytest.raises(Refused):
                recording.at(second)


@pytest.mark.parametrize(
    ("second", "said"),
    [
        (5, "history begins at 1970-01-01T00:00:11"),
        (-(2**70), "history begins at"),
        (20, r"gap from 1970-01-01T00:00:12\S+ to 1970-01-01T00:00:21"),
        (30, "history ends at 1970-01-01T00:00:22"),
        (2**70, "history ends at"),
    ],
)
def test_state_history_query_for_unrecorded_time_fails_with_reason(
    recording: Recording, second: int, said: str
) -> None:
    recording.tick(12, 20, 21, 22)
    with pytest.raises(Refused, match=said):
        recording.at(second)


def test_history_timeline_lists_policy_changes_but_not_full_state_snapshots(recording: Recording) -> None:
    for second, key, document in ((12, "web", "1"), (13, "web", "2"), (14, "db", "1")):
        recording.put(second, key, document)
        recording.tick(second)
    recording.put(18, "web", None)
    recording.tick(20, 21)
    assert read_timeline(recording.sql).moments == (
        PolicyMoment(12 * SECOND, "web", "created", "ann"),
        PolicyMoment(13 * SECOND, "web", "changed", "ann"),
        PolicyMoment(14 * SECOND, "db", "created", "ann"),
        PolicyMoment(21 * SECOND, "web", "deleted"),
    )


def test_backward_clock_step_does_not_rewrite_cluster_state_history(recording: Recording) -> None:
    recording.tick(12, 13)
    recording.put(11, "web", "1")
    recording.tick(11, 12, 13, 14, 15)
    assert recording.spans == [(11, 13), (14, 15)]
    assert (recording.at(12), recording.at(14)) == ({}, recording.rows)


def test_state_history_writes_full_snapshot_when_change_buffer_overflows(
    recording: Recording, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("services.hubble.history.timeline.journal.MAX_CHANGES", 2)
    for key in "abcd":
        recording.put(12, key, "1")
    recording.tick(13)
    assert (recording.spans, recording.at(13)) == ([(11, 11), (13, 13)], recording.rows)


@pytest.mark.parametrize(("count", "size"), [(4000, 1), (4, 400_000)])
def test_state_history_paginates_large_query_results(recording: Recording, count: int, size: int) -> None:
    for key in range(count):
        recording.put(12, str(key), "x" * size)
    recording.tick(12)
    assert recording.at(12) == recording.rows


def test_state_history_at_size_limit_evicts_oldest_versions_but_not_current_state(recording: Recording) -> None:
    recording.put(12, "lasting", "1")
    for second in range(12, 300):
        recording.put(second, "restless", f"{second:10000}")
        recording.tick(second)
        trim(recording.sql, Retention(1 << 20, 1000 * SECOND), second * SECOND)
    [(since, _)] = recording.spans
    assert 1 << 19 < used_bytes(recording.sql) <= 1 << 20
    assert {key: int(row.document) for key, row in recording.at(since).items()} == {"lasting": 1, "restless": since}


def test_reading_one_page_of_past_policies_does_not_scan_all_later_database_rows(recording: Recording) -> None:
    for number in range(300):
        recording.put(12, str(number), "x" * 10_000)
    recording.tick(12)
    recording.sql.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, 1 << 20)
    assert recording.at(12) == recording.rows

"""Tests a table publisher's changelog: current rows, recent changes and unpublished changes."""

from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.distribution import Beacon, Delta
from cilia.contracts.tables import Table
from cilia.table.changelog import LOG_SECONDS, Changelog

NUMBERS = Table[int, int]("numbers", "tests", int, int, lambda key: str(key % 10))


def leading(log_limit: int = 100, **rows: int) -> Changelog[int, int]:
    made = Changelog(NUMBERS, log_limit=log_limit)
    made.reset({int(key[1:]): row for key, row in rows.items()}, 5, 1)
    made.lead(5)
    return made


def deltas(changelog: Changelog[int, int]) -> dict[str, Delta[int, int]]:
    return {each.shard: each.delta for each in changelog.take_pending()}


def test_state_change_produces_one_update_per_affected_shard() -> None:
    changelog = leading(k1=10, k2=20)
    changelog.commit(6, {1: 11, 11: 110}, [2], traceparent="00-a-b-01")
    outgoing = {each.shard: each for each in changelog.take_pending()}
    assert outgoing["1"].delta == Delta(1, 5, 6, ((1, 11), (11, 110)))
    assert outgoing["2"].delta == Delta(1, 5, 6, (), (2,))
    assert outgoing["1"].traceparent == "00-a-b-01"
    assert changelog.rows == {"1": {1: 11, 11: 110}}
    assert not changelog.has_pending


def test_pending_state_changes_merge_into_one_update_with_newest_trace_context() -> None:
    changelog = leading(k1=10)
    changelog.commit(6, {1: 11}, traceparent="first")
    changelog.commit(7, {1: 12, 21: 1}, traceparent="second")
    changelog.commit(8, {}, [21])
    [only] = changelog.take_pending()
    assert only.delta == Delta(1, 5, 8, ((1, 12),), (21,))
    assert only.traceparent == "second"


def test_state_update_carries_previous_revision_of_its_shard() -> None:
    changelog = leading()
    changelog.commit(6, {1: 1})
    assert deltas(changelog)["1"].previous == 5
    changelog.commit(7, {2: 2})
    changelog.commit(9, {1: 9})
    found = deltas(changelog)
    assert (found["1"].previous, found["1"].sequence) == (6, 9)
    assert (found["2"].previous, found["2"].sequence) == (5, 9)


def test_state_changelog_ignores_commit_with_old_revision() -> None:
    changelog = leading(k1=10)
    changelog.commit(5, {1: 99})
    changelog.commit(4, {1: 98})
    assert changelog.rows["1"] == {1: 10}
    assert not changelog.has_pending


def test_empty_state_changelog_commit_only_advances_revision() -> None:
    changelog = leading(k1=10)
    version = changelog.version("1")
    changelog.commit(9, {})
    assert (changelog.sequence, changelog.has_pending, changelog.version("1")) == (9, False, version)
    assert changelog.beacon(0, 9) == Beacon(1, 5, 9)


def test_state_updates_are_flagged_atomic_only_if_commit_spans_shards() -> None:
    changelog = leading()
    changelog.commit(6, {1: 1, 2: 2}, together=True)
    assert all(delta.together for delta in deltas(changelog).values())
    changelog.commit(7, {1: 3}, together=True)
    assert not deltas(changelog)["1"].together
    changelog.commit(8, {1: 1, 2: 1})
    assert not any(delta.together for delta in deltas(changelog).values()), "the mark is of one batch only"


def test_standby_state_publisher_resends_recent_changes_on_becoming_leader() -> None:
    changelog = leading()
    changelog.commit(6, {1: 1})
    changelog.follow()
    assert not changelog.has_pending
    changelog.commit(7, {2: 2})
    assert not changelog.has_pending
    changelog.lead(6)
    assert deltas(changelog) == {"2": Delta(1, 5, 7, ((2, 2),))}
    changelog.lead(0)
    assert deltas(changelog).keys() == {"1", "2"}


def test_state_changelog_returns_changes_since_any_retained_revision() -> None:
    changelog = leading(log_limit=3)
    for sequence in range(6, 11):
        changelog.commit(sequence, {1: sequence})
    assert changelog.log_start == 7
    assert changelog.changes("1", 8) == {1: 10}
    assert changelog.changes("1", 7) == {1: 10}
    assert changelog.changes("1", 6) is None
    assert changelog.changes("2", 7) == {}


def test_state_changelog_never_returns_partly_trimmed_change() -> None:
    changelog = leading(log_limit=3)
    changelog.commit(6, {1: 1, 2: 2, 3: 3})
    changelog.commit(7, {4: 4})
    assert changelog.changes("2", 5) is None
    assert changelog.changes("2", 6) == {}


def test_state_changelog_reports_removed_object_as_deletion() -> None:
    changelog = leading(k1=10)
    changelog.commit(6, {}, [1])
    assert changelog.changes("1", 5) == {1: None}
    assert changelog.rows == {}


def test_state_changelog_lists_changed_shards_newest_first() -> None:
    changelog = leading()
    for sequence, key in enumerate((1, 2, 1, 3), 6):
        changelog.commit(sequence, {key: sequence})
    assert list(changelog.heads.since(5)) == [("3", 9), ("1", 8), ("2", 7)]
    assert changelog.beacon(7, 2) == Beacon(1, 7, 9, {"3": 9, "1": 8})


def test_state_heartbeat_is_not_built_if_too_many_shards_changed() -> None:
    changelog = leading()
    changelog.commit(6, {1: 1, 2: 2, 3: 3})
    assert changelog.beacon(5, 2) is None
    assert changelog.beacon(5, 3) is not None


def test_state_changelog_trimming_does_not_affect_heartbeats_or_unchanged_shards() -> None:
    changelog = leading(log_limit=1, k4=1)
    for sequence in range(6, 9):
        changelog.commit(sequence, {1: sequence, 2: sequence})
    assert changelog.log_start == 8
    assert changelog.beacon(0, 9) == Beacon(1, 5, 8, {"1": 8, "2": 8})
    assert changelog.changes("4", 5) == {}
    assert changelog.changes("1", 8) == {}
    assert changelog.changes("1", 7) is None


def test_state_changelog_reload_in_same_epoch_commits_only_differences() -> None:
    changelog = leading(k1=10, k2=20, k3=30)
    changelog.reset({1: 10, 2: 21}, 9, 1)
    assert deltas(changelog) == {"2": Delta(1, 5, 9, ((2, 21),)), "3": Delta(1, 5, 9, (), (3,))}


def test_state_changelog_is_reset_by_newer_epoch_but_not_by_older_state() -> None:
    changelog = leading(k1=10)
    changelog.commit(6, {1: 11})
    changelog.reset({2: 20}, 3, 2)
    assert (changelog.epoch, changelog.sequence, changelog.log_start) == (2, 3, 3)
    assert (changelog.rows, changelog.has_pending) == ({"2": {2: 20}}, False)
    changelog.reset({1: 1}, 99, 1)
    assert changelog.rows == {"2": {2: 20}}


def test_state_changelog_uses_externally_computed_data_without_copying() -> None:
    rows = {"1": {1: 10}}
    changelog = Changelog(NUMBERS, computed=rows)
    changelog.reset({}, 5, 1)
    changelog.lead(5)
    assert changelog.rows is rows
    rows["1"][1] = 11
    changelog.commit(6, {1: 11})
    assert deltas(changelog) == {"1": Delta(1, 5, 6, ((1, 11),))}
    changelog.reset({}, 9, 1)
    assert changelog.changes("1", 6) is None


def test_state_shard_version_changes_with_content() -> None:
    changelog = leading(k1=10, k2=20)
    before = changelog.version("1"), changelog.version("2")
    changelog.commit(6, {1: 11})
    assert changelog.version("1") != before[0]
    assert changelog.version("2") == before[1]
    changelog.reset({1: 10}, 5, 2)
    assert changelog.version("1") not in (before[0], (1, 6))


def test_state_updates_keep_link_to_previous_revision_after_changelog_trimming() -> None:
    changelog = leading(log_limit=2)
    for sequence, key in enumerate((1, 2, 3, 1), 6):
        changelog.commit(sequence, {key: sequence})
        found = deltas(changelog)
    assert found["1"].previous == 6


COMMITS = st.lists(
    st.tuples(
        st.dictionaries(st.integers(0, 30), st.integers(0, 3), max_size=4), st.sets(st.integers(0, 30), max_size=3)
    ),
    max_size=25,
)


@settings(max_examples=200, deadline=None)
@given(COMMITS, st.integers(0, 20), st.integers(1, 4))
def test_replaying_state_changelog_from_any_revision_gives_current_state(
    commits: list[tuple[dict[int, int], set[int]]], log_limit: int, publish_every: int
) -> None:
    changelog = Changelog(NUMBERS, log_limit=log_limit)
    changelog.reset({}, 1, 1)
    changelog.lead(1)
    states, published = {1: dict[int, int]()}, dict[int, int]()
    for sequence, (upserts, removes) in enumerate(commits, 2):
        changelog.commit(sequence, upserts, removes - upserts.keys())
        states[sequence] = {k: v for k, v in states[sequence - 1].items() if k not in removes} | upserts
        if sequence % publish_every == 0:
            for each in changelog.take_pending():
                published |= dict(each.delta.upserts)
                for key in each.delta.removes:
                    published.pop(key, None)
            assert published == states[sequence]
    now = states[changelog.sequence]
    assert {key: row for rows in changelog.rows.values() for key, row in rows.items()} == now
    for since, before in states.items():
        state, told = dict(before), [changelog.changes(str(shard), since) for shard in range(10)]
        for shard, changes in enumerate(told):
            if changes is None:
                assert since < changelog.log_start
                assert changelog.heads.changed(str(shard), since)
                continue
            for key, row in changes.items():
                state.pop(key, None)
                if row is not None:
                    state[key] = row
            assert {k: v for k, v in state.items() if k % 10 == shard} == {
                k: v for k, v in now.items() if k % 10 == shard
            }


def test_changelog_forgets_old_changes_but_still_knows_unchanged_shards() -> None:
    minute = 0
    changelog = Changelog(NUMBERS, clock=lambda: minute * 60)
    changelog.reset({2: 20}, 1, 1)
    for minute in range(2, 62):
        changelog.commit(minute, {1: minute})
    oldest = minute - int(LOG_SECONDS / 60) - 1
    assert changelog.changes("1", oldest) == {1: minute}
    assert changelog.changes("1", oldest - 1) is None
    assert changelog.changes("2", 1) == {}

"""Tests that large batches of policy changes are encoded correctly without building each row."""

import msgspec
import pytest

from cilia.contracts.distribution import Delta
from cilia.contracts.ids import Identity
from cilia.contracts.tables import RESOLVED, PolicyEntry, SubjectKey
from cilia.model.policy.engine.differences import Difference, PeersChanged
from cilia.model.policy.engine.mapstate import ALLOW, Match
from cilia.table.changelog import MANY_SHARDS, Changelog
from cilia.table.wire import BLOCK_ROWS, encode_packed
from services.policy.resolution import subject_changes
from services.policy.resolution.subject_changes import SubjectChanges, resolved_changes

WEB, ONE, FAR = Identity(300), Identity(1), Identity((1 << 31) + 7)
HTTP, DNS, ANY = Match(False, 6, 80, 16), Match(True, 17, 53, 16), Match(False, 0, 0, 0)
OLD, NEW = PolicyEntry(False, ALLOW, 0xFFFFFFFF), PolicyEntry(True, 1, 7, True, 1 << 31)
MANY = tuple(Identity(number) for number in range(100, 100 + 2 * BLOCK_ROWS))
DIFFERENCE = Difference(
    (
        PeersChanged((Identity(0),), {}, {ANY: OLD}),
        PeersChanged(MANY, {HTTP: OLD, DNS: OLD}, {HTTP: NEW, ANY: NEW}),
        PeersChanged((ONE, FAR), {HTTP: OLD}, {}),
    )
)


def test_encoded_policy_updates_contain_all_changed_map_entries() -> None:
    changes = SubjectChanges(WEB, DIFFERENCE)
    decode = msgspec.msgpack.Decoder(Delta[SubjectKey, PolicyEntry]).decode
    parts = [decode(payload) for payload in encode_packed(Delta(3, 4, 5, together=True), changes)]
    assert {(each.epoch, each.previous, each.sequence, each.together) for each in parts} == {(3, 4, 5, True)}
    assert [each.part for each in parts] == list(range(parts[0].parts))
    assert max(max(len(each.upserts), len(each.removes)) for each in parts) <= BLOCK_ROWS
    rows: dict[SubjectKey, PolicyEntry | None] = {key: None for each in parts for key in each.removes}
    rows |= {key: entry for each in parts for key, entry in each.upserts}
    assert rows == dict(changes)
    assert len(rows) == 1 + 3 * len(MANY) + 2


def test_large_policy_update_is_encoded_without_per_entry_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    few = resolved_changes({WEB: DIFFERENCE, ONE: DIFFERENCE})
    monkeypatch.setattr(subject_changes, "PACKING_THRESHOLD", 10**6)
    made = resolved_changes({WEB: DIFFERENCE, ONE: DIFFERENCE})
    assert not made.packed
    assert made.subjects == {WEB, ONE}
    assert made.rows == {key: row for changes in few.packed.values() for key, row in changes}


def test_subscriber_that_missed_large_policy_update_needs_full_snapshot() -> None:
    changelog, difference = Changelog(RESOLVED, computed={}), Difference(DIFFERENCE.changes[:1])
    changelog.reset({}, 1, 1)
    changelog.lead(0)
    changelog.commit(2, {}, resolved_changes({WEB: Difference(DIFFERENCE.changes[2:])}).rows)
    changelog.commit(3, {}, packed=resolved_changes(dict.fromkeys(MANY[:MANY_SHARDS], difference)).packed)
    merged, *others = changelog.take_pending()
    assert (len(merged.delta.removes), len(merged.delta.upserts), len(others)) == (2, 1, MANY_SHARDS - 1)
    assert all(each.packed and (each.delta.previous, each.delta.sequence) == (1, 3) for each in others)
    assert (changelog.changes(str(WEB), 2), changelog.changes(str(ONE), 2)) == (None, {})

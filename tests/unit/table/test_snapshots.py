"""Tests that full and incremental snapshots are encoded once, in chunks that fit NATS messages."""

import zlib

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.contracts.distribution import Delta, SnapshotChunk, SnapshotRequest
from cilia.contracts.subjects import EVERY_SHARD
from cilia.contracts.tables import Table
from cilia.table import wire
from cilia.table.changelog import Changelog
from cilia.table.snapshots import SWEEP_ENTRIES, Snapshots

TEXTS = Table[int, str]("texts", "tests", int, str, lambda key: str(key % 3))
decode = msgspec.msgpack.Decoder(SnapshotChunk[int, str]).decode


def changelog(rows: dict[int, str], log_limit: int = 100) -> Changelog[int, str]:
    made = Changelog(TEXTS, log_limit=log_limit)
    made.reset(rows, 5, 1)
    return made


def chunks(
    snapshots: Snapshots[int, str], shard: str, epoch: int = 0, since: int = 0, *shards: str
) -> list[SnapshotChunk[int, str]]:
    return [decode(chunk) for chunk in snapshots.answer(shard, SnapshotRequest(epoch, since, shards=shards))]


def test_full_state_snapshot_contains_all_objects_of_shard() -> None:
    [only] = chunks(Snapshots(changelog({1: "a", 4: "b", 2: "c"})), "1")
    assert only == SnapshotChunk(1, 5, 0, 0, True, ((1, "a"), (4, "b")))


def test_empty_state_shard_returns_empty_snapshot() -> None:
    [only] = chunks(Snapshots(changelog({})), "1")
    assert only == SnapshotChunk(1, 5, 0, 0, True)


def test_state_snapshot_request_with_known_revision_gets_only_later_changes() -> None:
    some = changelog({1: "a", 4: "b"})
    some.commit(6, {1: "x", 2: "y"}, [4])
    snapshots = Snapshots(some)
    [of_one] = chunks(snapshots, "1", 1, 5)
    assert of_one == SnapshotChunk(1, 6, 5, 0, True, ((1, "x"),), (4,))
    [of_all] = chunks(snapshots, EVERY_SHARD, 1, 5)
    assert (set(of_all.upserts), of_all.removes, of_all.since) == ({(1, "x"), (2, "y")}, (4,), 5)


def test_state_snapshot_contains_only_requested_shards() -> None:
    some = changelog({1: "a", 2: "b", 3: "c"}, log_limit=2)
    [whole] = chunks(Snapshots(some), EVERY_SHARD, 0, 0, "1", "0")
    assert whole.upserts == ((1, "a"), (3, "c"))
    for sequence in range(6, 20):
        some.commit(sequence, {2: str(sequence)})
    [nothing] = chunks(Snapshots(some), EVERY_SHARD, 1, 5, "1", "0")
    assert (nothing.upserts, nothing.since) == ((), 5), "unchanged, whatever the log has forgotten"


def test_repeated_state_snapshot_is_sent_compressed_with_current_revision() -> None:
    some = changelog(dict.fromkeys(range(0, 30000, 3), "text" * 20))
    snapshots = Snapshots(some)
    first, others = snapshots.answer("0", SnapshotRequest()), snapshots.answer("0", SnapshotRequest())
    assert sum(map(len, others)) < sum(map(len, first)) / 5
    some.commit(6, {1: "elsewhere"})
    rows = msgspec.msgpack.Decoder(tuple[tuple[int, str], ...]).decode
    again = [decode(chunk) for chunk in snapshots.answer("0", SnapshotRequest())]
    assert [rows(zlib.decompress(chunk.packed)) for chunk in again] == [decode(chunk).upserts for chunk in first]
    assert {chunk.sequence for chunk in again} == {6}


def test_state_snapshot_cache_memory_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cilia.table.snapshots.KEPT_BYTES", 100)
    snapshots = Snapshots(changelog({0: "a" * 90, 1: "b" * 90, 2: "c" * 90}))
    for shard in ("0", "1", "2", "0"):
        assert chunks(snapshots, shard)[0].upserts
        assert list(snapshots._kept) == [shard]


@pytest.mark.parametrize("request_", [(1, 4), (2, 6), (0, 0)])
def test_state_subscriber_with_too_old_revision_or_other_epoch_gets_full_snapshot(request_: tuple[int, int]) -> None:
    some = changelog({1: "a"}, log_limit=1)
    some.commit(6, {1: "b"})
    some.commit(7, {1: "c"})
    for shard in ("1", EVERY_SHARD):
        [only] = chunks(Snapshots(some), shard, *request_)
        assert (only.since, only.upserts) == (0, ((1, "c"),))


def test_encoded_state_snapshot_is_cached_until_its_shard_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    some = changelog({1: "a", 2: "b"})
    snapshots = Snapshots(some)
    before = [chunks(snapshots, shard) for shard in ("1", "2")]
    some.commit(6, {1: "x"})
    monkeypatch.setattr(some, "_rows", {"1": {1: "x"}, "2": {2: "never encoded"}})
    [one], [two] = chunks(snapshots, "1"), chunks(snapshots, "2")
    assert one.upserts == ((1, "x"),)
    assert two.upserts == before[1][0].upserts


def test_deleted_state_shard_is_evicted_from_snapshot_cache() -> None:
    some = changelog({1: "a"})
    snapshots = Snapshots(some)
    assert chunks(snapshots, "1")[0].upserts
    some.commit(6, {}, [1])
    assert chunks(snapshots, "1")[0].upserts == ()
    some.commit(7, {1: "again"})
    assert chunks(snapshots, "1")[0].upserts == ((1, "again"),)


def test_large_state_snapshot_is_split_into_chunks_of_same_revision() -> None:
    rows = dict.fromkeys(range(2000), "x" * 1000)
    parts = Snapshots(changelog(rows)).answer(EVERY_SHARD, SnapshotRequest())
    assert all(len(part) < 2 * wire.BLOCK_BYTES for part in parts)
    found = [decode(part) for part in parts]
    assert [part.part for part in found] == list(range(len(found)))
    assert [part.last for part in found] == [False] * (len(found) - 1) + [True]
    assert {(part.epoch, part.sequence) for part in found} == {(1, 5)}
    assert {key: row for part in found for key, row in part.upserts} == rows


@given(st.lists(st.integers(0, 3 * wire.BLOCK_BYTES // 2), max_size=6))
def test_state_snapshot_chunk_exceeds_size_limit_only_for_single_large_object(sizes: list[int]) -> None:
    items = [bytes(size) for size in sizes]
    blocks = list(wire.pack(items))
    assert [each for block in blocks for each in msgspec.msgpack.decode(bytes(wire.array(block)))] == items
    assert all(len(block.items) <= wire.BLOCK_BYTES or block.count == 1 for block in blocks)


@given(st.integers(0, 9000))
def test_state_snapshot_limits_number_of_objects_per_encoded_chunk(count: int) -> None:
    blocks = list(wire.pack(range(count)))
    assert sum(block.count for block in blocks) == count
    assert all(block.count <= wire.BLOCK_ROWS for block in blocks)


def test_state_snapshot_array_over_65535_items_uses_32_bit_length_header() -> None:
    block = wire.Block(70_000, b"\x01" * 70_000)
    assert msgspec.msgpack.decode(bytes(wire.array(block))) == [1] * 70_000


@given(st.integers(0, 400), st.integers(0, 400))
def test_split_state_update_reassembles_to_original(upserts: int, removes: int) -> None:
    delta = Delta(
        1, 5, 6, tuple((key, "x" * 4000) for key in range(upserts)), tuple(range(1000, 1000 + removes)), together=True
    )
    parts = [msgspec.msgpack.decode(part, type=Delta[int, str]) for part in wire.encode_delta(delta)]
    assert tuple(pair for part in parts for pair in part.upserts) == delta.upserts
    assert tuple(key for part in parts for key in part.removes) == delta.removes
    assert [part.part for part in parts] == list(range(len(parts)))
    assert {(part.parts, part.previous, part.sequence, part.together) for part in parts} == {(len(parts), 5, 6, True)}
    assert len({part.batch for part in parts}) == 1


def test_streamed_state_snapshot_keeps_its_revision_during_concurrent_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wire, "BLOCK_ROWS", 1)
    rows = dict.fromkeys(range(30), "old")
    some = changelog(rows)
    snapshots, found = Snapshots(some), dict[int, str]()
    for chunk in map(decode, snapshots.stream(EVERY_SHARD, SnapshotRequest())):
        assert chunk.sequence == 5
        found.update(chunk.upserts)
        some.commit(some.sequence + 1, {100 + chunk.part: "new"}, [29 - chunk.part])
    assert found == rows
    assert {row for chunk in chunks(snapshots, EVERY_SHARD) for _, row in chunk.upserts} == {"new"}


def test_state_publisher_serves_full_snapshot_after_reload_with_many_differences(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("cilia.table.reload.MAX_DIFFERENCES", 1)
    some = changelog({0: "a"})
    some.reset({3: "b"}, 6, 1)
    [only] = chunks(Snapshots(some), "0", 1, 5)
    assert (only.since, dict(only.upserts)) == (0, {3: "b"})


def test_newly_elected_state_publisher_resends_only_recent_changes() -> None:
    some = changelog({})
    some.commit(6, {0: "old"})
    some.commit(9, {3: "recent"})
    some.lead(7)
    [sent] = some.take_pending()
    assert (sent.delta.previous, dict(sent.delta.upserts)) == (6, {3: "recent"})


def test_state_snapshot_cache_drops_deleted_and_empty_shards_and_keeps_current_ones():
    some = Changelog(Table[int, str]("texts", "tests", int, str, str), log_limit=10)
    some.reset({0: "lasting"}, 1, 1)
    snapshots = Snapshots(some)
    chunks(snapshots, "0")
    for key in range(1, 5 * SWEEP_ENTRIES):
        some.commit(2 * key, {key: "brief"})
        assert chunks(snapshots, str(key))[0].upserts == ((key, "brief"),)
        assert chunks(snapshots, str(-key))[0].upserts == ()
        some.commit(2 * key + 1, {}, [key])
        assert len(snapshots._kept) <= SWEEP_ENTRIES
    assert "0" in snapshots._kept
    assert snapshots._size == sum(each.size for each in snapshots._kept.values())

"""Transfer of entries between layouts, over maps in memory: copies, late writes and crashes."""

from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.abi.kinds import MapKind
from cilia.kernel.datapath import map_info
from cilia.kernel.datapath.errors import CannotMigrate, MapFull
from cilia.kernel.datapath.layout import Type
from cilia.kernel.datapath.raw_map import RawMap
from cilia.kernel.datapath.transfer import Transfer
from tests.unit.kernel.datapath.layouts import U8, U16, U32, U64, MemoryMap, struct

OLD = struct(8, ("packets", U32, 0), ("tcp_flags", U8, 32), ("mark", U16, 48))
NEW = struct(16, ("mark", U16, 0), ("packets", U64, 64), ("tcp_flags", U8, 16))
CPUS = 3


@pytest.fixture(autouse=True)
def three_cpus(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(map_info, "possible_cpus", lambda: CPUS)


def old_value(packets: int, flags: int = 0, mark: int = 0) -> bytes:
    return packets.to_bytes(4, "little") + bytes((flags, 0)) + mark.to_bytes(2, "little")


def new_value(packets: int, flags: int = 0, mark: int = 0) -> bytes:
    return mark.to_bytes(2, "little") + bytes((flags,)) + bytes(5) + packets.to_bytes(8, "little")


def key(number: int) -> bytes:
    return number.to_bytes(4, "little")


class Move:
    """An old map, a new one, and the transfer between them."""

    def __init__(self, kind: MapKind, new_kind: MapKind | None = None, *, value: Type = NEW, room: int = 100) -> None:
        self.old = MemoryMap("flows", kind, 4, 8)
        self.new = MemoryMap("flows", new_kind or kind, 4, value.size, room)
        old, new = cast(RawMap, self.old), cast(RawMap, self.new)
        self.transfer = Transfer(old, new, (U32, OLD), (U32, value))


@pytest.mark.parametrize("kind", [MapKind.HASH, MapKind.LRU_HASH, MapKind.LPM_TRIE, MapKind.ARRAY])
def test_map_migration_copies_every_entry_field_by_field(kind: MapKind) -> None:
    move = Move(kind)
    move.old.entries = {key(n): old_value(n, n, n) for n in range(5)}
    assert move.transfer.copy() == 5
    assert move.new.entries == {key(n): new_value(n, n, n) for n in range(5)}


def test_map_migration_second_pass_skips_maps_written_only_by_agent() -> None:
    move = Move(MapKind.HASH)
    move.transfer.copy()
    move.old.entries[key(1)] = old_value(1)
    assert move.transfer.catch_up() == 0
    assert not move.new.entries


@pytest.mark.parametrize("kind", [MapKind.PROG_ARRAY, MapKind.RINGBUF])
def test_transient_map_contents_are_not_migrated(kind: MapKind) -> None:
    move = Move(kind)
    move.old.entries = {key(1): old_value(1)}
    assert (move.transfer.copy(), move.transfer.catch_up(), move.transfer.insert_missing()) == (0, 0, 0)
    assert not move.new.entries


def test_migration_to_too_small_bpf_map_reports_copied_entry_count() -> None:
    move = Move(MapKind.HASH, room=2)
    move.old.entries = {key(n): old_value(n) for n in range(3)}
    with pytest.raises(MapFull) as full:
        move.transfer.copy()
    assert (full.value.done, full.value.max_entries) == (2, 2)


def test_value_overflow_aborts_hash_map_migration_and_names_field() -> None:
    move = Move(MapKind.HASH, value=struct(4, ("packets", U8, 0)))
    move.old.entries = {key(1): old_value(256)}
    with pytest.raises(CannotMigrate, match="map flows: packets is 256"):
        move.transfer.copy()


def test_map_migration_skips_conntrack_entry_with_overflowing_value() -> None:
    move = Move(MapKind.LRU_HASH, value=struct(4, ("packets", U8, 0)))
    move.old.entries = {key(1): old_value(256), key(2): old_value(7)}
    assert move.transfer.copy() == 1
    assert move.new.entries == {key(2): b"\7\0\0\0"}


def test_map_migration_skips_only_conntrack_entries_that_cannot_be_inserted() -> None:
    class Crowded(MemoryMap):
        def update_bytes(self, key: bytes, value: bytes, *, done: int = 0) -> None:
            if key[0] % 3 == 0:
                raise MapFull(self.name, 100, 28, key=key, done=done)
            super().update_bytes(key, value)

    old, new = MemoryMap("flows", MapKind.TABLE, 4, 8), Crowded("flows", MapKind.TABLE, 4, NEW.size)
    transfer = Transfer(cast(RawMap, old), cast(RawMap, new), (U32, OLD), (U32, NEW))
    old.entries = {key(number): old_value(number) for number in range(7)}
    assert transfer.copy() == 4
    old.entries |= {key(number): old_value(number) for number in (8, 9)}
    assert (transfer.catch_up(), transfer.insert_missing()) == (1, 0)
    assert new.entries == {key(number): new_value(number) for number in (1, 2, 4, 5, 8)}


def test_per_cpu_map_cannot_migrate_to_non_per_cpu_map() -> None:
    with pytest.raises(CannotMigrate, match="cannot convert map type 6 to 2"):
        Move(MapKind.PERCPU_ARRAY, MapKind.ARRAY)


def test_map_migration_second_pass_copies_flow_seen_only_by_old_programs() -> None:
    move = Move(MapKind.LRU_HASH)
    move.old.entries[key(1)] = old_value(1)
    move.transfer.copy()
    move.old.entries |= {key(1): old_value(5, 2), key(2): old_value(9)}
    assert move.transfer.catch_up() == 2
    assert move.new.entries == {key(1): new_value(5, 2), key(2): new_value(9)}


def test_map_migration_second_pass_sums_counters_and_merges_flags() -> None:
    move = Move(MapKind.LRU_HASH)
    move.old.entries[key(1)] = old_value(10, 0b001, mark=3)
    move.transfer.copy()
    move.old.entries[key(1)] = old_value(14, 0b011, mark=3)
    move.new.entries[key(1)] = new_value(17, 0b101, mark=8)
    move.transfer.catch_up()
    assert move.new.entries[key(1)] == new_value(21, 0b111, mark=8)


def test_map_migration_sums_counters_of_flow_created_by_old_and_new_programs() -> None:
    move = Move(MapKind.LRU_HASH)
    move.transfer.copy()
    move.old.entries[key(1)] = old_value(3)
    move.new.entries[key(1)] = new_value(4)
    move.transfer.catch_up()
    assert move.new.entries[key(1)] == new_value(7)


def test_map_migration_second_pass_is_idempotent() -> None:
    move = Move(MapKind.LRU_HASH)
    move.old.entries[key(1)] = old_value(3)
    move.transfer.copy()
    move.old.entries[key(1)] = old_value(5)
    assert [move.transfer.catch_up(), move.transfer.catch_up()] == [1, 0]
    move.old.entries[key(1)] = old_value(6)
    move.new.entries[key(1)] = new_value(100)
    move.transfer.catch_up()
    assert move.new.entries[key(1)] == new_value(101)


def test_map_migration_merges_per_cpu_values_separately_for_each_cpu() -> None:
    move = Move(MapKind.PERCPU_HASH)
    move.old.entries[key(1)] = b"".join(old_value(n) for n in (1, 2, 3))
    move.transfer.copy()
    assert move.new.entries[key(1)] == b"".join(new_value(n) for n in (1, 2, 3))
    move.old.entries[key(1)] = b"".join(old_value(n) for n in (1, 12, 3))
    move.new.entries[key(1)] = b"".join(new_value(n) for n in (1, 2, 103))
    move.transfer.catch_up()
    assert move.new.entries[key(1)] == b"".join(new_value(n) for n in (1, 12, 103))


def test_map_migration_inserts_only_missing_entries_after_crash() -> None:
    move = Move(MapKind.LRU_HASH)
    move.old.entries = {key(1): old_value(1), key(2): old_value(2)}
    move.new.entries = {key(2): new_value(50)}
    assert move.transfer.insert_missing() == 1
    assert move.new.entries == {key(1): new_value(1), key(2): new_value(50)}


counts = st.integers(0, 1000)


@given(st.dictionaries(st.integers(0, 5), counts), st.dictionaries(st.integers(0, 5), st.tuples(counts, counts)))
def test_map_migration_keeps_packet_counts_however_old_and_new_programs_interleave(
    before: dict[int, int], during: dict[int, tuple[int, int]]
) -> None:
    move = Move(MapKind.LRU_HASH)
    move.old.entries = {key(flow): old_value(packets) for flow, packets in before.items()}
    move.transfer.copy()
    for flow, (by_old, by_new) in during.items():
        if by_old:
            move.old.entries[key(flow)] = old_value(before.get(flow, 0) + by_old)
        if by_new:
            move.new.entries[key(flow)] = new_value(before.get(flow, 0) + by_new)
    move.transfer.catch_up()
    for flow, (by_old, by_new) in during.items():
        if by_old or by_new:
            assert move.new.entries[key(flow)] == new_value(before.get(flow, 0) + by_old + by_new)


def test_lru_to_hash_map_migration_drops_entries_beyond_capacity() -> None:
    move = Move(MapKind.LRU_HASH, MapKind.HASH, room=3)
    move.old.entries = {key(n): old_value(n) for n in range(5)}
    assert move.transfer.copy() == len(move.new.entries) == 3

"""Tests that the conntrack table acts as a dictionary shared by BPF and the agent,
without leaks.
"""

from errno import EEXIST, ENOENT, ENOSPC
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from cilia.abi.enums import TableLimit
from cilia.kernel.datapath.errors import MapError, MapFull, MapMismatch
from tests.bpf.table.rig import EVICTS, REPLACES, WORD, flows

pytestmark = pytest.mark.usefixtures("one_cpu")
FAMILIES = pytest.mark.parametrize("family", [4, 6])
LONG_AGO = 1_000_000


@FAMILIES
def test_bpf_programs_and_agent_see_each_others_conntrack_writes(file: Path, family: int) -> None:
    random, model = Random(family), dict[int, int]()
    numbers = [low + high * WORD for low in range(1, 30) for high in range(5)]
    with flows(file, 512, family) as table:
        for cookie in range(1, 6000):
            number = random.choice(numbers)
            match random.randrange(5):
                case 0:
                    assert table.run("store", number, cookie=cookie) == (EEXIST if number in model else 0)
                    model.setdefault(number, cookie)
                case 1:
                    assert table.run("store", number, cookie=cookie, flags=REPLACES) == 0
                    model[number] = cookie
                case 2:
                    assert table.run("erase", number) == (0 if model.pop(number, 0) else ENOENT)
                case 3:
                    table.put(number, cookie)
                    model[number] = cookie
                case _:
                    assert table.agent.delete_bytes(table.key(number)) == bool(model.pop(number, 0))
            other = random.choice(numbers)
            assert table.run("find", other) == table.get(other) == model.get(other, 0)
        assert table.held() == {table.key(number): cookie for number, cookie in model.items()}
        table.check_slots()


@pytest.mark.parametrize("slots", [1, 63, 64, 100, 1000])
def test_conntrack_table_can_be_filled_to_capacity_and_emptied(file: Path, slots: int) -> None:
    with flows(file, slots) as table:
        for first in (1, 10_000):
            for number in range(first, first + slots + 20):
                assert table.run("store", number) in (0, ENOSPC)
            assert len(table.held()) == slots
            with pytest.raises(MapFull):
                table.put(99_999)
            assert table.agent.delete_packed(b"".join(table.held())) == slots
        table.check_slots()


def test_conntrack_insert_finds_free_space_when_nearby_entries_are_taken(file: Path) -> None:
    with flows(file, 1 << 16) as table:
        for number in range(1, 40_000):
            table.put(number)
        assert {table.run("store", number) for number in range(WORD, WORD + 1000)} == {0}


@FAMILIES
def test_conntrack_flood_evicts_its_own_and_idle_entries_before_active_entries(file: Path, family: int) -> None:
    with flows(file, 1024, family) as table:
        in_use = range(1, 11)
        assert {table.run("store", number) for number in in_use} == {0}
        flood = [table.run("store", number, flags=EVICTS, idle=LONG_AGO - number) for number in range(100, 3000)]
        assert flood.count(0) >= len(flood) - 3
        assert sum(table.run("find", number) for number in in_use) >= len(in_use) - 1  # a sample may be of one
        assert len(table.held()) > 1020
        table.check_slots()


@FAMILIES
def test_full_conntrack_hash_bucket_rejects_key_or_evicts_longest_idle_entry(file: Path, family: int) -> None:
    with flows(file, 256, family) as table:
        *members, late = islice(table.colliding(), TableLimit.CELLS + 1)
        for number in members:
            assert table.run("store", number, idle=LONG_AGO if number == members[5] else 0) == 0
        assert table.run("store", late) == ENOSPC
        with pytest.raises(MapFull):
            table.put(late)
        assert table.run("store", members[0], flags=REPLACES) == 0
        assert table.run("store", late, flags=EVICTS) == 0
        assert [number for number in (*members, late) if not table.run("find", number)] == [members[5]]
        table.check_slots()


@FAMILIES
def test_conntrack_key_is_not_duplicated_after_colliding_entry_is_deleted(file: Path, family: int) -> None:
    with flows(file, 256, family) as table:
        members = list(islice(table.colliding(), TableLimit.CELLS))
        assert {table.run("store", number) for number in members} == {0}
        while members:
            assert {table.run("store", number, cookie=2) for number in members} == {EEXIST}
            assert table.run("erase", members.pop(0)) == 0
        assert table.held() == {}
        table.check_slots()


@pytest.mark.parametrize("step", [1, 1 << 8, 1 << 16, WORD, WORD << 8, WORD << 16, WORD + 1])
def test_sequential_conntrack_keys_hash_as_evenly_as_random_keys(file: Path, step: int) -> None:
    """Random keys leave 2 % of the sets of a full table empty."""
    with flows(file, 8192) as table:
        for number in range(1, 8000):
            table.run("store", number * step)
        header, lines = table.index()
        assert len(table.held()) > 7990
        assert sum(not any(lines[64 * line : 64 * line + 64]) for line in range(1, 1 + header.sets)) < 0.05 * 2048


def test_conntrack_entry_replaced_during_dump_is_listed_once(file: Path) -> None:
    with flows(file, 1024) as table:
        numbers = range(1, 300)
        for number in numbers:
            table.put(number)
        read = 0
        for keys, _ in table.agent.batches(32):
            read += len(keys) // table.agent.key_bytes
            assert {table.run("store", number, flags=REPLACES) for number in numbers} == {0}
        assert read == len(numbers)


def test_conntrack_hash_secret_is_unique_per_table_and_persists_while_pinned(file: Path, pins: Path) -> None:
    with flows(file, 64, pins=pins) as first, flows(file, 64) as other:
        first.put(7, 42)
        assert first.index()[0].secret != other.index()[0].secret
    with flows(file, 64, pins=pins) as again:
        assert again.run("find", 7) == 42


@pytest.mark.parametrize("half", ["cilia_ct4", "cilia_ct4_index"])
def test_conntrack_table_is_recreated_empty_if_one_of_its_pinned_maps_is_missing(
    file: Path, pins: Path, half: str
) -> None:
    with flows(file, 64, pins=pins) as first:
        first.put(7, 42)
        (pins / half).unlink()
        with flows(file, 64, pins=pins) as second:
            assert second.held() == {}
            second.put(8)
            assert first.run("find", 7) == 42, "programs that are still attached keep theirs"


def test_conntrack_table_size_above_maximum_is_rejected(file: Path) -> None:
    with pytest.raises(MapMismatch, match="cilia_ct4: max_entries is 16777217"), flows(file, (1 << 24) + 1):
        pass


def test_access_to_closed_conntrack_table_raises_error(file: Path) -> None:
    with flows(file, 64) as table:
        table.agent.close()
        with pytest.raises(MapError, match="cilia_ct4"):
            table.get(1)
        with pytest.raises(MapError, match="cilia_ct4"):
            table.held()

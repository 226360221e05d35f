"""Tests memory-mapped access to BPF arrays, with an in-memory file instead of a kernel map."""

import os
from collections.abc import Iterator
from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.abi.kinds import MapKind
from cilia.kernel.datapath.array_memory import PAGE_BYTES, ArrayMemory
from cilia.kernel.datapath.errors import KernelError
from cilia.kernel.datapath.maps import Map
from tests.unit.kernel.datapath.layouts import MemoryMap

ELEMENTS, VALUE_BYTES, STRIDE = 700, 12, 16


class MemoryArray(MemoryMap):
    """An array whose memory is a file."""

    def __init__(self, bytes_: int) -> None:
        super().__init__("slots", MapKind.ARRAY, 4, VALUE_BYTES, ELEMENTS)
        self.fd = os.memfd_create("slots")
        os.ftruncate(self.fd, bytes_)

    def fileno(self) -> int:
        return self.fd

    def word(self, offset: int, size: int = 4) -> int:
        return int.from_bytes(os.pread(self.fd, size, offset), "little")


@pytest.fixture
def array() -> Iterator[MemoryArray]:
    made = MemoryArray(-(-ELEMENTS * STRIDE // PAGE_BYTES) * PAGE_BYTES)
    yield made
    os.close(made.fd)


@pytest.fixture
def memory(array: MemoryArray) -> Iterator[ArrayMemory]:
    with ArrayMemory(cast(Map[int, Any], array)) as made:
        yield made


def test_bpf_array_elements_are_8_byte_aligned(array: MemoryArray, memory: ArrayMemory) -> None:
    memory.store_u32(3, 0xAABBCCDD, offset=8)
    assert array.word(3 * STRIDE + 8) == 0xAABBCCDD
    assert memory.load_u32(3, 8) == 0xAABBCCDD


def test_bpf_array_u64_value_reads_as_two_u32_halves(memory: ArrayMemory) -> None:
    memory.store_u64(1, 0x1122334455667788)
    assert (memory.load_u32(1), memory.load_u32(1, 4)) == (0x55667788, 0x11223344)
    assert memory.load_u64(1) == 0x1122334455667788


def test_nonzero_bpf_array_elements_are_listed(memory: ArrayMemory) -> None:
    for index, word in ((ELEMENTS - 1, 1), (7, 1), (0, 1), (9, 0)):
        memory.store_u32(index, word, offset=8)
    assert list(memory.nonzero_indexes()) == [0, 7, ELEMENTS - 1]


def test_external_writes_are_visible_through_bpf_array_mmap(array: MemoryArray, memory: ArrayMemory) -> None:
    os.pwrite(array.fd, (77).to_bytes(4, "little"), 5 * STRIDE)
    assert memory.load_u32(5) == 77


def test_bpf_array_u32_addition_wraps_without_changing_adjacent_values(memory: ArrayMemory) -> None:
    memory.store_u32(2, 0xFFFF_FFFF, offset=4)
    assert memory.add_u32(2, 3, offset=4) == 2
    assert (memory.load_u32(2), memory.load_u32(2, 8)) == (0, 0)


def test_adding_to_bpf_array_range_includes_first_and_last_element(memory: ArrayMemory) -> None:
    memory.add_each_u32(range(10, 13), 5)
    assert [memory.load_u32(index) for index in range(9, 14)] == [0, 5, 5, 5, 0]
    memory.add_each_u32(range(0))
    memory.add_each_u32(range(ELEMENTS))
    assert memory.load_u32(ELEMENTS - 1) == 1


def test_adding_to_out_of_bounds_bpf_array_range_changes_nothing(memory: ArrayMemory) -> None:
    with pytest.raises(IndexError, match=f"slots: index {ELEMENTS} is out of range for {ELEMENTS} elements"):
        memory.add_each_u32(range(ELEMENTS - 2, ELEMENTS + 1))
    assert memory.load_u32(ELEMENTS - 1) == 0


@pytest.mark.parametrize("index", [-1, ELEMENTS])
def test_out_of_range_bpf_array_index_is_rejected(memory: ArrayMemory, index: int) -> None:
    with pytest.raises(IndexError, match=f"index {index} is out of range for {ELEMENTS} elements"):
        memory.load_u32(index)


@pytest.mark.parametrize(("offset", "width"), [(2, 4), (12, 4), (-4, 4), (4, 8), (8, 8)])
def test_misaligned_or_out_of_bounds_bpf_array_offset_is_rejected(memory: ArrayMemory, offset: int, width: int) -> None:
    load = memory.load_u32 if width == 4 else memory.load_u64
    with pytest.raises(IndexError, match=f"invalid {width}-byte access at offset {offset} of {VALUE_BYTES}"):
        load(0, offset)


def test_reading_closed_bpf_array_mmap_fails(array: MemoryArray) -> None:
    memory = ArrayMemory(cast(Map[int, Any], array))
    memory.close()
    memory.close()
    with pytest.raises(ValueError, match="slots: closed"):
        memory.load_u32(0)


def test_mmap_failure_names_bpf_array() -> None:
    array = MemoryArray(PAGE_BYTES)
    os.close(array.fd)
    with pytest.raises(KernelError, match="mmap the BPF array slots: EBADF"):
        ArrayMemory(cast(Map[int, Any], array))


@given(st.dictionaries(st.tuples(st.integers(0, ELEMENTS - 1), st.sampled_from([0, 4, 8])), st.integers(0, 2**32 - 1)))
def test_bpf_array_load_returns_last_stored_value_at_every_offset(words: dict[tuple[int, int], int]) -> None:
    array = MemoryArray(-(-ELEMENTS * STRIDE // PAGE_BYTES) * PAGE_BYTES)
    try:
        with ArrayMemory(cast(Map[int, Any], array)) as memory:
            for (index, offset), value in words.items():
                memory.store_u32(index, value, offset)
            assert {place: memory.load_u32(*place) for place in words} == words
    finally:
        os.close(array.fd)

"""Tests that simulated BPF arrays handle writes to elements and ranges as the kernel's do."""

from cilia.abi import maps
from cilia.abi.offsets import PolicySlotOffset
from laboratory.simulation.kernel.maps import MemoryObjects


def test_adding_to_simulated_bpf_array_range_updates_every_element() -> None:
    array = MemoryObjects().array(maps.ADDRESSES)
    array.add_u32(5, 2)
    array.add_each_u32(range(4, 6))
    array.add_each_u32(range(4, 6))
    assert [array.load_u32(index) for index in (3, 4, 5, 6)] == [0, 2, 4, 0]


def test_simulated_bpf_array_u32_addition_wraps_around() -> None:
    array = MemoryObjects().array(maps.CHANGE)
    array.store_u32(0, (1 << 32) - 1)
    assert array.add_u32(0) == array.load_u32(0) == 0


def test_simulated_bpf_array_copy_matches_kernel_memory_layout() -> None:
    array = MemoryObjects(cilia_policy_slots=4).array(maps.POLICY_SLOTS)
    array.store_u64(2, 7, PolicySlotOffset.NEXT)
    stride = len(array.copy()) // 4
    assert array.copy()[2 * stride + PolicySlotOffset.NEXT] == 7
    assert array.nonzero_indexes() == [2]


def test_simulated_bpf_map_calls_write_hook_only_when_contents_change() -> None:
    objects, told = MemoryObjects(), list[str]()
    objects.written = told.append
    gateways = objects.map(maps.GATEWAYS)
    for _ in range(2):
        gateways.update(0, bytes(16))
    gateways.delete(0)
    gateways.delete(0)
    objects.array(maps.POLICY_EPOCH).store_u32(0, 1)
    assert told == [maps.GATEWAYS.name] * 2 + [maps.POLICY_EPOCH.name]


def test_simulated_bpf_map_opened_twice_shares_its_contents() -> None:
    objects = MemoryObjects(cilia_endpoints=7)
    assert objects.map(maps.ENDPOINTS) is objects.map(maps.ENDPOINTS)
    assert objects.map(maps.ENDPOINTS).info.max_entries == objects.max_entries("cilia_endpoints") == 7

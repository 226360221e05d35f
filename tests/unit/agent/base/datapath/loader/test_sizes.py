"""Tests that BPF map sizes scale with the node's memory, within limits, unless they are
configured.
"""

import msgspec
import pytest

from cilia.abi import maps
from cilia.runtime.errors import BadConfig
from services.agent.base.datapath.loader.datapath import CONNTRACK_MAPS, entry_bytes, max_entries
from services.agent.base.datapath.loader.settings import MapSizes

GIB = 1 << 30
SHARED = (*CONNTRACK_MAPS, maps.NAT)


def test_bpf_map_sizes_are_clamped_to_min_and_max() -> None:
    assert max_entries(MapSizes(), 2 * GIB)["cilia_ct4"] == 131072
    assert max_entries(MapSizes(most_entries=200000), 1000 * GIB)["cilia_nat"] == 200000


@pytest.mark.parametrize("gib", [128, 240, 1024])
def test_conntrack_and_nat_maps_fill_their_memory_budget(gib: int) -> None:
    sizes = max_entries(MapSizes(), gib * GIB)
    taken = sum(sizes[layout.name] * entry_bytes(layout) for layout in SHARED)
    assert 0.98 < taken / (gib * GIB * 0.0025) <= 1


def test_configured_bpf_map_size_overrides_computed_size() -> None:
    sizes = max_entries(MapSizes(conntrack=5000, policy=300), 240 * GIB)
    assert (sizes["cilia_ct4"], sizes["cilia_ct6"], sizes["cilia_policy"]) == (5000, 5000, 300)
    assert sizes["cilia_nat"] > 131072


def test_non_preallocated_bpf_maps_keep_default_size() -> None:
    sized = (*SHARED, maps.NAT_TURNS, maps.EXTERNAL, maps.EXTERNAL_KEYS)
    assert max_entries(MapSizes(), 1024 * GIB).keys() == {layout.name for layout in sized}


def test_small_memory_difference_does_not_change_bpf_map_sizes() -> None:
    assert max_entries(MapSizes(), 240 * GIB) == max_entries(MapSizes(), 240 * GIB - (4 << 10))


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("memory_share", 0.6),
        ("memory_share", -0.1),
        ("conntrack", -1),
        ("conntrack", 1 << 25),
        ("policy", 1 << 27),
        ("least_entries", 0),
    ],
)
def test_out_of_range_bpf_map_size_is_rejected(setting: str, value: float) -> None:
    with pytest.raises(BadConfig, match=f"maps.{setting}"):
        msgspec.structs.replace(MapSizes(), **{setting: value})


def test_ipv6_conntrack_is_small_without_an_ipv6_pool_unless_its_size_is_set():
    dual = max_entries(MapSizes(), 240 * GIB)
    assert max_entries(MapSizes(), 240 * GIB, has_ipv6=False) == dual | {"cilia_ct6": 8192}
    assert max_entries(MapSizes(conntrack=50000), 240 * GIB, has_ipv6=False)["cilia_ct6"] == 50000


@pytest.mark.parametrize("ipcache", [0, 1000, 2_000_000])
def test_host_guards_have_room_for_a_snapshot_of_the_whole_ipcache(ipcache: int) -> None:
    size = max_entries(MapSizes(ipcache=ipcache), GIB).get(maps.HOST_GUARDS.name, maps.HOST_GUARDS.max_entries)
    assert size >= max(ipcache, maps.IPCACHE.max_entries) + 16_384

"""Tests the readable form of BPF maps: named fields, addresses as text, and empty fields
omitted.
"""

from typing import Any

import pytest

from cilia.abi import maps
from cilia.abi.structs import Ct4Key, Endpoint, EndpointKey, IpcacheEntry, IpcacheKey
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.api.mapview import LAYOUTS, _decode_fields, dump_map
from tests.unit.agent.maps import FakeObjects


@pytest.fixture
def objects() -> FakeObjects:
    return FakeObjects()


def shown(objects: FakeObjects, name: str, limit: int = 100) -> Any:
    return dump_map(objects.loaded, name, limit)


def test_bpf_map_dump_formats_ips_macs_and_numbers_readably(objects: FakeObjects) -> None:
    value = Endpoint(11, 300, 7, 4, bytes.fromhex("020000000001"), 1)
    objects.map(maps.ENDPOINTS).update(EndpointKey(pack_ip(ip_to_int("10.1.0.2"))), value)
    ((key, found),) = shown(objects, "cilia_endpoints").entries
    assert key == {"address": "10.1.0.2"}
    assert (found["identity"], found["ifindex"], found["mac"]) == (300, 11, "02:00:00:00:00:01")


@pytest.mark.parametrize("address", ["10.1.0.0", "fd00::", "::"])
def test_bpf_map_dump_distinguishes_ipv4_and_ipv6(objects: FakeObjects, address: str) -> None:
    objects.map(maps.IPCACHE).update(IpcacheKey(120, pack_ip(ip_to_int(address))), IpcacheEntry(300, 0, 0, 0))
    ((key, _),) = shown(objects, "cilia_ipcache").entries
    assert (key["prefixlen"], key["address"]) == (120, address)


def test_bpf_map_dump_has_separate_fields_for_each_flow_end() -> None:
    key = Ct4Key((0x0A010002, 0x0A020005), (40_000, 80), 6)
    assert _decode_fields(key) == {
        "address0": "10.1.0.2",
        "address1": "10.2.0.5",
        "port0": 40_000,
        "port1": 80,
        "protocol": 6,
    }


def test_scalar_bpf_map_value_is_shown_under_value_key() -> None:
    assert _decode_fields(7) == {"value": 7}


def test_bpf_map_dump_applies_limit_and_flags_truncation(objects: FakeObjects) -> None:
    for each in range(5):
        objects.map(maps.IPCACHE).update(IpcacheKey(128, pack_ip(each + 1)), IpcacheEntry(300, 0, 0, 0))
    found = shown(objects, "cilia_ipcache", 3)
    assert (len(found.entries), found.truncated, found.name) == (3, True, "cilia_ipcache")
    assert not shown(objects, "cilia_ipcache", 5).truncated


def test_bpf_array_dump_omits_zero_entries(objects: FakeObjects) -> None:
    layout = LAYOUTS["cilia_policy_slots"]
    zero = layout.value.unpack(bytes(layout.value.size))
    one = layout.value.unpack(b"\x01" + bytes(layout.value.size - 1))
    objects.map(layout).update(0, zero)
    objects.map(layout).update(1, one)
    ((key, _),) = shown(objects, "cilia_policy_slots").entries
    assert key == {"value": 1}


def test_bpf_map_entry_deleted_during_dump_is_omitted(objects: FakeObjects) -> None:
    opened: Any = objects.map(maps.IPCACHE)
    opened.update(IpcacheKey(128, pack_ip(1)), IpcacheEntry(300, 0, 0, 0))
    opened.lookup = lambda key: None
    assert shown(objects, "cilia_ipcache").entries == ()


def test_viewing_unknown_bpf_map_raises_key_error(objects: FakeObjects) -> None:
    with pytest.raises(KeyError):
        shown(objects, "cilia_nothing")


def test_bpf_map_containing_conntrack_hash_secret_cannot_be_dumped(objects: FakeObjects) -> None:
    with pytest.raises(KeyError):
        shown(objects, maps.CT4_INDEX.name)

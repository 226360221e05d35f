"""Tests the choice of the SNAT port range, and its encoding for the BPF programs."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.abi import maps
from cilia.abi.structs import NatPorts
from services.agent.base.datapath.loader.nat_ports import (
    FIRST_PORT,
    LAST_PORT,
    LAST_SERVICE_PORT,
    NatPortsMap,
    ephemeral_ports,
    masquerade_ports,
)
from tests.unit.agent.maps import FakeObjects


@pytest.mark.parametrize(
    ("local", "expected"),
    [
        ((32768, 60999), (1024, 29999)),
        ((1024, 32767), (32768, 65535)),
        ((10000, 20000), (32768, 65535)),
        ((15000, 64000), (1024, 14999)),
        ((1024, 65535), (1024, 29999)),
    ],
)
def test_snat_range_is_chosen_outside_ephemeral_port_range(local: tuple[int, int], expected: tuple[int, int]) -> None:
    assert masquerade_ports(*local) == expected


@given(st.integers(1024, 65_534), st.integers(0, 65_535))
def test_snat_range_never_overlaps_host_ports(first: int, more: int) -> None:
    last = min(first + more, LAST_PORT - 1)
    low, high = masquerade_ports(first, last)
    assert low >= FIRST_PORT
    assert high <= LAST_PORT
    assert high < first or low > last
    assert low > 32_767 or high <= LAST_SERVICE_PORT


def test_ephemeral_port_range_is_read_from_host() -> None:
    first, last = ephemeral_ports()
    assert 0 < first < last <= LAST_PORT


@pytest.fixture
def objects() -> FakeObjects:
    return FakeObjects()


def stored(objects: FakeObjects) -> NatPorts:
    word = objects.array(maps.NAT_PORTS).load_u64(0)
    return NatPorts.unpack(word.to_bytes(8, "little"))


def test_datapath_still_checks_old_snat_port_range_after_range_change(objects: FakeObjects) -> None:
    word = NatPortsMap(objects.loaded)
    assert word.set_range(1024, 29_999)
    assert stored(objects) == NatPorts(1024, 29_999, 1024, 29_999)
    assert not word.set_range(1024, 29_999)
    assert word.set_range(40_000, 65_535)
    assert stored(objects) == NatPorts(40_000, 65_535, 1024, 65_535)


def test_datapath_still_checks_old_snat_port_range_after_agent_restart(objects: FakeObjects) -> None:
    NatPortsMap(objects.loaded).set_range(50_000, 60_000)
    NatPortsMap(objects.loaded).set_range(1024, 29_999)
    assert stored(objects) == NatPorts(1024, 29_999, 1024, 60_000)

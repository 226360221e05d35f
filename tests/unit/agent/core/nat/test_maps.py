"""Tests how the agent reads and writes the BPF map of non-masquerade CIDRs."""

from cilia.abi import maps
from services.agent.base.address import prefix
from services.agent.core.nat.subsystem import NonMasqueradeMap
from tests.unit.agent.maps import FakeObjects

OFFICE, BLOCK, BLOCK6 = prefix("192.0.2.0/24"), prefix("10.1.1.0/26"), prefix("fd00:1::/120")


def test_ipv4_and_ipv6_cidrs_round_trip_through_non_masquerade_map() -> None:
    table = NonMasqueradeMap(FakeObjects().loaded)
    assert table.write({OFFICE: 1, BLOCK: 2, BLOCK6: 1}).full == ""
    assert table.read() == dict.fromkeys((OFFICE, BLOCK, BLOCK6), 1)
    table.write({BLOCK: None, BLOCK6: None})
    assert table.read() == {OFFICE: 1}


def test_full_non_masquerade_map_returns_entries_that_do_not_fit_after_deletions() -> None:
    table = NonMasqueradeMap(FakeObjects(cilia_non_masquerade=2).loaded)
    table.write({OFFICE: 1, BLOCK: 1})
    assert table.write({BLOCK6: 1, BLOCK: None}).full == ""
    result = table.write({OFFICE: 1, BLOCK: 1})
    assert "full: 2 entries" in result.full
    assert result.left == {BLOCK}
    assert table.read().keys() == {OFFICE, BLOCK6}


def test_closing_non_masquerade_map_wrapper_closes_bpf_map() -> None:
    objects = FakeObjects()
    NonMasqueradeMap(objects.loaded).close()
    assert objects.map(maps.NON_MASQUERADE).closed == 2

"""Tests the adapter through which a reconciler reads and writes a BPF map."""

from collections.abc import Iterable

from cilia.abi import maps
from cilia.abi.enums import HostAddressKind
from cilia.abi.structs import HostAddressKey
from services.agent.base.address import ip_to_int, pack_ip, unpack_ip
from services.agent.base.datapath.maptable import MapTable
from tests.unit.agent.maps import FakeObjects

OWN, BROADCAST = HostAddressKind.OWN, HostAddressKind.BROADCAST
FIRST, SECOND, SIXTH = ip_to_int("192.0.2.1"), ip_to_int("192.0.2.2"), ip_to_int("2001:db8::1")


class Table:
    def __init__(self, **capacities: int) -> None:
        self.objects = FakeObjects(**capacities)
        self.written: list[int] = []
        self.table: MapTable[int, HostAddressKind, HostAddressKey, int] = MapTable(
            self.objects.loaded,
            maps.HOST_ADDRESSES,
            pack_key=lambda address: HostAddressKey(pack_ip(address)),
            pack_value=int,
            unpack=lambda key, kind: (unpack_ip(key.address), HostAddressKind(kind)),
            written=self.note,
        )

    def note(self, written: Iterable[int]) -> None:
        self.written += sorted(written)


def test_bpf_map_adapter_reads_back_written_entries() -> None:
    here = Table()
    assert here.table.write({FIRST: OWN, SECOND: BROADCAST, SIXTH: OWN}).full == ""
    assert here.table.read() == {FIRST: OWN, SECOND: BROADCAST, SIXTH: OWN}
    here.table.write({SECOND: None, SIXTH: None})
    assert here.table.read() == {FIRST: OWN}


def test_bpf_map_write_callback_receives_written_and_removed_keys() -> None:
    here = Table()
    here.table.write({FIRST: OWN})
    here.table.write({FIRST: None, SECOND: OWN})
    assert here.written == [FIRST, FIRST, SECOND]


def test_write_to_full_bpf_map_returns_entries_that_do_not_fit_after_deletions() -> None:
    here = Table(cilia_host_addresses=2)
    here.table.write({FIRST: OWN, SECOND: OWN})
    assert here.table.write({SIXTH: OWN, SECOND: None}).full == ""
    here.written.clear()
    result = here.table.write({FIRST: BROADCAST, SECOND: OWN})
    assert "full: 2 entries" in result.full
    assert result.left == {SECOND}
    assert here.written == [FIRST]
    assert here.table.read() == {FIRST: BROADCAST, SIXTH: OWN}


def test_closing_bpf_map_adapter_closes_the_map() -> None:
    here = Table()
    here.table.close()
    assert here.objects.map(maps.HOST_ADDRESSES).closed == 2

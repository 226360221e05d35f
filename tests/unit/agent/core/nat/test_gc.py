"""Tests that a NAT entry is removed by the second garbage collection that finds it unused."""

import pytest

from cilia.abi import maps
from cilia.abi.structs import Ct4Key, Ct6Key, CtEntry, CtSide, CtTwin, NatEntry, NatKey, NatTurn
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP
from cilia.kernel.datapath.errors import MapError
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.nat.gc import NODE_ECHO_SECONDS, NatGc, conntrack_key_of, reverse_key
from tests.unit.agent.maps import FakeObjects

POD, NODE, WORLD = (pack_ip(ip_to_int(address)) for address in ("10.1.0.5", "192.0.2.1", "198.51.100.7"))
KEY = NatKey(WORLD, POD, 443, 40_000, 6, 0)
VALUE = NatEntry(7, 0, 1, 5, 61_000, NODE, 0)
SIDE = CtSide(1, 60, 0, 0, 0, 0, bytes(6), 0, 0, 0, 0, 0)
ENTRY = CtEntry(
    1, 0, (1, 0), (0, 0), (300, 301), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, (0, 0), 0, (SIDE, SIDE), CtTwin(bytes(16), 0, 0), 0
)


class Table:
    """cilia_nat and the flows beside it."""

    def __init__(self) -> None:
        objects = FakeObjects()
        self.now = 0
        self.gc = NatGc(objects.loaded, 30.0, lambda: self.now)
        self.nat, self.turns = objects.map(maps.NAT), objects.map(maps.NAT_TURNS)
        self.ct4, self.ct6 = objects.map(maps.CT4), objects.map(maps.CT6)

    def enter(self, key: NatKey = KEY, value: NatEntry = VALUE, *, flow: bool = True) -> None:
        """Enter both halves of a mapping, and its flow."""
        back = value._replace(address=key.local, port=key.local_port)
        self.nat.held |= {key: value, reverse_key(key, value): back}
        self.turns.held[NatTurn(value.number, value.endpoint)] = key
        if flow:
            self.remember(key)

    def remember(self, key: NatKey = KEY) -> None:
        known = conntrack_key_of(key)
        if isinstance(known, Ct4Key):
            self.ct4.held[known] = ENTRY
        else:
            self.ct6.held[known] = ENTRY


@pytest.fixture
def table() -> Table:
    return Table()


def test_conntrack_key_is_same_for_both_nat_directions() -> None:
    there = conntrack_key_of(KEY)
    back = conntrack_key_of(NatKey(POD, WORLD, 40_000, 443, 6, 0))
    assert (
        there
        == back
        == Ct4Key((ip_to_int("10.1.0.5") & 0xFFFFFFFF, ip_to_int("198.51.100.7") & 0xFFFFFFFF), (40_000, 443), 6)
    )


def test_ipv6_nat_key_maps_to_ipv6_conntrack_key() -> None:
    low, high = pack_ip(ip_to_int("2001:db8::1")), pack_ip(ip_to_int("fd00::5"))
    assert conntrack_key_of(NatKey(high, low, 40_000, 443, 17, 0)) == Ct6Key((low, high), (443, 40_000), 17)


@pytest.mark.parametrize(("identifier", "port"), [(0, 0), (8, 0xFFFF), (77, 77)])
def test_icmp_echo_conntrack_key_has_identifier_and_type_as_ports(identifier: int, port: int) -> None:
    assert conntrack_key_of(NatKey(WORLD, POD, 8, identifier, 1, 0)).port == (port, 8)


def test_conntrack_key_with_equal_addresses_is_ordered_by_port() -> None:
    assert conntrack_key_of(NatKey(POD, POD, 9, 8, 6, 0)) == conntrack_key_of(NatKey(POD, POD, 8, 9, 6, 0))


def test_forward_and_reverse_nat_keys_derive_from_each_other() -> None:
    other = reverse_key(KEY, VALUE)
    assert (other.local, other.local_port, other.is_reply) == (NODE, 61_000, 1)
    assert reverse_key(other, VALUE._replace(address=POD, port=40_000)) == KEY


async def test_nat_mapping_is_kept_while_its_flow_exists(table: Table) -> None:
    table.enter()
    for _ in range(3):
        await table.gc.sweep()
    assert len(table.nat.held) == table.gc.entries == 2
    assert table.gc.mappings == len(table.turns.held)
    assert table.gc.counters.removed == 0


async def test_nat_pair_without_flow_is_removed_on_second_gc_run(table: Table) -> None:
    table.enter(flow=False)
    await table.gc.sweep()
    assert len(table.nat.held) == 2
    await table.gc.sweep()
    assert table.nat.held == {}
    assert table.turns.held == {}, "its turn goes with it"
    assert table.gc.counters.removed == 2


async def test_nat_mapping_is_kept_if_its_flow_returns_between_two_gc_runs(table: Table) -> None:
    table.enter(flow=False)
    await table.gc.sweep()
    table.remember()
    await table.gc.sweep()
    table.ct4.held.clear()
    await table.gc.sweep()
    assert len(table.nat.held) == 2, "it counts anew"


@pytest.mark.parametrize("gone", [0, 1])
async def test_unpaired_nat_entry_is_removed_on_second_gc_run(table: Table, gone: int) -> None:
    table.enter()
    del table.nat.held[list(table.nat.held)[gone]]
    await table.gc.sweep()
    assert len(table.nat.held) == 1
    await table.gc.sweep()
    assert table.nat.held == {}


async def test_nat_gc_removes_mismatched_forward_and_reverse_entries(table: Table) -> None:
    table.enter()
    table.nat.held[reverse_key(KEY, VALUE)] = VALUE._replace(address=POD, port=40_001)
    for _ in range(2):
        await table.gc.sweep()
    assert table.nat.held == {}


async def test_nat_gc_tolerates_concurrent_mapping_changes(table: Table) -> None:
    for port in range(40_000, 40_300):
        table.enter(KEY._replace(local_port=port), VALUE._replace(port=port), flow=port % 2 == 0)

    def churn() -> None:
        table.nat.held.pop(next(iter(table.nat.held)), None)

    table.nat.between_batches = churn
    await table.gc.sweep()
    table.nat.between_batches = lambda: None
    await table.gc.sweep()
    await table.gc.sweep()
    assert {key.local_port % 2 for key in table.nat.held if not key.is_reply} == {0}


async def test_nat_gc_recovers_on_next_run_after_map_read_error(table: Table) -> None:
    table.enter(flow=False)
    await table.gc.sweep()
    table.nat.refusals = 1
    with pytest.raises(MapError):
        await table.gc.sweep()
    await table.gc.sweep()
    assert table.nat.held == {}


@pytest.mark.parametrize("now", [5, (5 + NODE_ECHO_SECONDS * TICKS_PER_SECOND) % TICKS_WRAP, TICKS_WRAP - 1])
async def test_host_ping_nat_entry_is_kept_while_active(table: Table, now: int) -> None:
    table.nat.held[KEY._replace(is_reply=1)] = VALUE._replace(checked=5, is_node=1, endpoint=0)
    table.now = now
    await table.gc.sweep()
    assert len(table.nat.held) == 1


async def test_idle_host_ping_nat_entry_is_removed(table: Table) -> None:
    table.nat.held[KEY._replace(is_reply=1)] = VALUE._replace(checked=TICKS_WRAP - 5, is_node=1, endpoint=0)
    table.now = NODE_ECHO_SECONDS * TICKS_PER_SECOND
    await table.gc.sweep()
    assert table.nat.held == {}

"""Tests that the connection meter counts each byte and each close once, in bounded memory."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.abi.enums import CtState
from cilia.abi.structs import Ct4Key
from cilia.kernel.datapath.errors import MapError
from services.agent.core.flows.records.meter import TrafficMeter
from tests.unit.agent.core.flows.records.table import Table, ticks


class Metered(Table):
    def __init__(self, limit: int = 100) -> None:
        super().__init__()
        self.meter = TrafficMeter(ticks(0), limit)

    def scan(self, at: float) -> list[tuple[int, int, bool]]:
        told = []
        with suppress(MapError):
            for readings in self.meter.scan(self.batches(), ticks(at)):
                told += [(Ct4Key.unpack(each.key).port[1], each.sent_bytes, each.has_ended) for each in readings]
        return told


def test_connection_stats_are_reported_on_activity_and_on_conntrack_removal() -> None:
    table = Metered()
    table.send(1, 100, 0.5)
    assert [table.scan(1), table.scan(2)] == [[(1, 100, False)], []]
    table.send(1, 7, 2.9)
    assert table.scan(3) == [(1, 7, False)]
    table.entries.clear()
    assert [table.scan(4), table.scan(5), len(table.meter)] == [[(1, 0, True)], [], 0]


@pytest.mark.parametrize("started", [ticks(-50), ticks(-30 * 86_400), 0])
@pytest.mark.parametrize("last_seen", [-1, 0.5])
def test_connection_stats_omit_bytes_sent_before_collection_began(started: int, last_seen: float) -> None:
    table = Metered()
    table.send(1, 10**9, last_seen)
    table.entries[1] = table.entries[1]._replace(started=started)
    assert table.scan(1) == []
    table.send(1, 7, 1.5)
    assert (table.scan(2), table.meter.lost) == ([(1, 7, False)], 0)


@pytest.mark.parametrize("state", [CtState.RESET, CtState.ENDED])
@pytest.mark.parametrize("stays", [0, 2])
def test_short_connection_is_reported_once_while_its_conntrack_entry_lingers(state: CtState, stays: int) -> None:
    table = Metered()
    table.send(1, 100, 0.5, state)
    table.send(2, 100, -0.5, state)
    assert table.scan(1) == [(1, 100, True)]
    assert not any(table.scan(2 + later) for later in range(stays))
    table.entries.clear()
    assert table.scan(9) == []


def test_tcp_connection_close_is_reported_after_final_ack() -> None:
    table = Metered()
    for port in (1, 2, 3):
        table.send(port, 100, 0.99, CtState.ENDED)
    assert table.scan(1) == [(port, 100, False) for port in (1, 2, 3)]
    table.send(1, 66, 1.01, CtState.ENDED)
    del table.entries[3]
    assert [table.scan(2), table.scan(3)] == [[(1, 66, True), (2, 0, True), (3, 0, True)], []]


def test_connection_stats_count_reused_ports_as_new_connection() -> None:
    table = Metered()
    table.send(1, 100, 0.5)
    table.scan(1)
    table.entries.clear()
    table.send(1, 300, 1.5)
    assert table.scan(2) == [(1, 0, True), (1, 300, False)]


def test_connection_stats_omit_denied_packets() -> None:
    table = Metered()
    table.send(1, 100, 0.5)
    table.scan(1)
    table.send(1, 0, 1.5, CtState.DENIED)
    assert table.scan(2) == []


def test_connections_over_stats_table_capacity_are_counted_as_lost() -> None:
    table = Metered(limit=4)
    for port in range(1, 11):
        table.send(port, 100, 0.5)
    assert (len(table.scan(1)), len(table.meter), table.meter.lost) == (4, 4, 6)


def test_full_connection_stats_table_evicts_idle_connections_for_active_ones() -> None:
    table = Metered(limit=4)
    for port in range(1, 11):
        table.send(port, 10**6, -5)
    table.scan(1)
    table.send(10, 5, 1.5)
    table.send(11, 6, 1.5)
    assert (table.scan(2), table.meter.lost) == ([(11, 6, False)], 1)
    table.send(10, 7, 2.5)
    assert table.scan(3) == [(10, 7, False)]


@given(st.lists(st.tuples(st.sampled_from(["send", "close", "scan", "break"]), st.integers(1, 3)), max_size=40))
def test_connection_stats_count_bytes_once_despite_interrupted_conntrack_scans(acts: list[tuple[str, int]]) -> None:
    table, told = Metered(), []
    for at, (act, port) in enumerate([*acts, ("scan", 0)], 1):
        if act in ("scan", "break"):
            table.breaks_at = port if act == "break" else 0
            told += table.scan(at)
        elif port not in table.entries or not table.entries[port].state:
            table.send(port, at, at, CtState.ENDED if act == "close" else 0)
    for port, entry in table.entries.items():
        assert sum(size for each, size, _ in told if each == port) == entry.side[1].bytes_
        assert sum(ended for each, _, ended in told if each == port) == bool(entry.state)


def test_connection_close_is_reported_once_despite_interrupted_conntrack_scans() -> None:
    table = Metered()
    table.send(1, 100, 0.5, CtState.ENDED)
    table.send(2, 100, -5)
    told = []
    for at in (1, 2, 3):
        table.breaks_at = 2
        told += table.scan(at)
    assert told == [(1, 100, True)]

"""Tests that conntrack entries are removed when they expire, or soon after their pod is deleted."""

import asyncio
from typing import cast

import pytest

from cilia.abi import maps
from cilia.abi.enums import CtState, TcpFlag
from cilia.abi.structs import Ct4Key, Ct6Key, CtEntry, CtSide, CtTwin
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from cilia.kernel.datapath.errors import MapError
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.conntrack import gc as module
from services.agent.core.conntrack.gc import ConntrackGc, Space, is_expired, lifetime_seconds
from services.agent.core.conntrack.quota import FlowQuota, SweepTally
from services.agent.core.conntrack.settings import TimeoutConfig
from tests.unit.agent.loops import running, until
from tests.unit.agent.maps import FakeObjects

NO_TWIN = CtTwin(bytes(16), 0, 0)
TIMEOUTS = TimeoutConfig()
FIN, SYN, RST, ACK = TcpFlag.FIN, TcpFlag.SYN, TcpFlag.RST, TcpFlag.ACK


def flow(
    protocol: int = 6,
    flags: tuple[int, int] = (0, 0),
    last_seen: int = 1000,
    state: int = 0,
    endpoint: int = 0,
    born: int = 0,
) -> tuple[int, CtEntry]:
    one, other = (
        CtSide(packets, 60, 0, 0, 0, 0, bytes(6), each, 0, 0, 0, 0) for packets, each in zip((1, 0), flags, strict=True)
    )
    return (
        protocol,
        CtEntry(
            1,
            0,
            (1, 0),
            (0, 0),
            (300, 301),
            last_seen,
            0,
            endpoint,
            0,
            state,
            0,
            0,
            1,
            0,
            born,
            (0, 0),
            0,
            (one, other),
            NO_TWIN,
            0,
        ),
    )


@pytest.mark.parametrize(
    ("protocol", "flags", "state", "seconds"),
    [
        (6, (SYN, 0), 0, 60),
        (6, (SYN, SYN | ACK), 0, 60),
        (6, (SYN | ACK, SYN | ACK), 0, 8000),
        (6, (SYN | ACK | FIN, SYN | ACK), CtState.ENDED_0, 8000),
        (6, (SYN | ACK | FIN, SYN | ACK | FIN), CtState.ENDING, 8000),
        (6, (SYN | ACK | FIN, SYN | ACK | FIN), CtState.ENDED, 10),
        (6, (SYN | ACK, SYN | ACK | RST), 0, 8000),
        (6, (SYN | ACK, SYN | ACK | RST), CtState.RESET, 10),
        (6, (SYN, 0), CtState.RESET | CtState.DENIED, 10),
        (6, (SYN, 0), CtState.DENIED, 8000),
        (17, (0, 0), CtState.DENIED, 8000),
        (17, (0, 0), 0, 60),
        (1, (0, 0), 0, 60),
    ],
)
def test_conntrack_timeout_depends_on_connection_state(
    protocol: int, flags: tuple[int, int], state: int, seconds: int
) -> None:
    assert lifetime_seconds(*flow(protocol, flags, state=state), TIMEOUTS) == seconds


@pytest.mark.parametrize(
    ("protocol", "flags", "space", "seconds"),
    [
        (6, (SYN | ACK, SYN | ACK), Space.AMPLE, TIMEOUTS.tcp_ample_seconds),
        (6, (SYN | ACK, SYN | ACK), Space.CROWDED, 8000),
        (6, (SYN, 0), Space.CROWDED, 5),
        (17, (0, 0), Space.AMPLE, 60),
        (17, (0, 0), Space.CROWDED, 5),
    ],
)
def test_conntrack_timeout_depends_on_table_pressure(
    protocol: int, flags: tuple[int, int], space: Space, seconds: int
) -> None:
    assert lifetime_seconds(*flow(protocol, flags), TIMEOUTS, space) == seconds


def test_conntrack_entry_expires_after_its_lifetime_and_not_before() -> None:
    edge = 1000 + 60 * TICKS_PER_SECOND
    assert not is_expired(*flow(17), edge, TIMEOUTS)
    assert is_expired(*flow(17), edge + 1, TIMEOUTS)


def test_clock_wraparound_does_not_expire_conntrack_entry() -> None:
    assert not is_expired(*flow(17, last_seen=2**32 - 5), 5, TIMEOUTS)


def test_conntrack_gc_keeps_entry_newer_than_its_start_time() -> None:
    assert not is_expired(*flow(17, last_seen=1001), 1000, TIMEOUTS)


POD, OTHER, WORLD = (ip_to_int(address) for address in ("10.1.0.5", "10.1.0.6", "198.51.100.7"))
POD6, WORLD6 = ip_to_int("fd00::5"), ip_to_int("2001:db8::7")
UDP = 17


class Quota:
    """Quota whose crowded shares the test names; it keeps what the sweeps told."""

    def __init__(self) -> None:
        self.crowded: frozenset[int] = frozenset()
        self.is_pressed = False
        self.ended: list[SweepTally] = []

    def begin_sweep(self) -> SweepTally:
        return SweepTally(len(self.ended) + 1, {}, (0, 0))

    def end_sweep(self, tally: SweepTally, now_ticks: int) -> None:
        self.ended.append(tally)

    def take_pressure(self) -> bool:
        was_pressed, self.is_pressed = self.is_pressed, False
        return was_pressed


class Table:
    """Both tables of flows, and a clock that the test moves, in seconds."""

    def __init__(self) -> None:
        self.now = 1000.0
        objects = FakeObjects()
        self.quota = Quota()
        self.gc = ConntrackGc(
            objects.loaded, cast(FlowQuota, self.quota), TIMEOUTS, 30.0, lambda: int(self.now * TICKS_PER_SECOND)
        )
        self.ct4, self.ct6 = objects.map(maps.CT4), objects.map(maps.CT6)

    def enter(
        self,
        *ends: int,
        port: int = 5000,
        other_port: int = 53,
        endpoint: int = 0,
        born: int = 0,
        is_answered: bool = False,
    ) -> None:
        """Enter a flow of UDP that was seen now."""
        entry = flow(UDP, last_seen=int(self.now * TICKS_PER_SECOND), endpoint=endpoint, born=born)[1]
        if is_answered:
            one, other = entry.side
            entry = entry._replace(side=(one._replace(packets=1), other._replace(packets=1)))
        low, high = sorted(ends)
        if low >> 32 == 0xFFFF:
            self.ct4.held[Ct4Key((low & 0xFFFF_FFFF, high & 0xFFFF_FFFF), (other_port, port), UDP)] = entry
        else:
            self.ct6.held[Ct6Key((pack_ip(low), pack_ip(high)), (other_port, port), UDP)] = entry


@pytest.fixture
def table() -> Table:
    return Table()


async def test_conntrack_gc_removes_expired_flows_of_both_families(table: Table) -> None:
    table.enter(POD, WORLD)
    table.enter(POD6, WORLD6)
    table.now += 61
    table.enter(POD, WORLD, port=5001)
    await table.gc.sweep()
    assert [key.port for key in table.ct4.held] == [(53, 5001)]
    assert table.ct6.held == {}
    assert (table.gc.counters.removed, table.gc.counters.sweeps) == (2, 1)
    assert (table.gc.found, table.gc.flows) == ({"cilia_ct4": 2, "cilia_ct6": 1}, 3)


async def test_conntrack_gc_counts_found_and_removed_flows_per_quota(table: Table) -> None:
    table.enter(POD, WORLD, endpoint=7)
    table.enter(POD, WORLD, port=5001, endpoint=7, born=1)
    table.enter(POD6, WORLD6, endpoint=7)
    table.gc.purge(POD6)
    await table.gc.sweep()
    (tally,) = table.quota.ended
    assert tally.found == {7 * 4 + 2: 1, 7 * 4 + 3: 1}
    assert tally.removed == {7 * 4 + 3: 1}


async def test_unanswered_flows_expire_early_for_endpoint_at_conntrack_quota(table: Table) -> None:
    table.enter(POD, WORLD, endpoint=7)
    table.enter(OTHER, WORLD, endpoint=8)
    table.quota.crowded = frozenset({7 * 4 + 2})
    table.now += TIMEOUTS.crowded_seconds + 1
    await table.gc.sweep()
    assert [entry.endpoint for entry in table.ct4.held.values()] == [8]


async def test_conntrack_entries_to_and_from_deleted_pod_are_purged(table: Table) -> None:
    table.enter(POD, WORLD)
    table.enter(ip_to_int("10.0.0.1"), POD)
    table.enter(OTHER, WORLD)
    table.enter(POD6, WORLD6)
    table.gc.purge(POD)
    await table.gc.sweep()
    assert len(table.ct4.held) == len(table.ct6.held) == 1
    table.gc.purge(POD6)
    await table.gc.sweep()
    assert table.ct6.held == {}


@pytest.mark.parametrize(("port", "is_there"), [(53, False), (4789, True)])
async def test_answered_dns_query_expires_early_under_conntrack_pressure(
    table: Table, port: int, is_there: bool
) -> None:
    table.quota.crowded = frozenset({4 * 7 + 2})
    table.enter(POD, WORLD, other_port=port, endpoint=7, is_answered=True)
    table.now += TIMEOUTS.crowded_seconds + 1
    await table.gc.sweep()
    assert bool(table.ct4.held) is is_there


async def test_conntrack_gc_lists_addresses_of_current_flows(table: Table) -> None:
    assert await table.gc.flow_addresses() == set()
    table.enter(POD, WORLD)
    assert await table.gc.flow_addresses() == {POD, WORLD}


async def test_conntrack_purge_of_pod_ip_applies_to_only_one_gc_run(table: Table) -> None:
    table.gc.purge(POD)
    await table.gc.sweep()
    table.enter(POD, WORLD)
    await table.gc.sweep()
    assert len(table.ct4.held) == 1


async def test_conntrack_gc_runs_after_purge_request_despite_map_error(
    table: Table, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(module, "DEBOUNCE_SECONDS", 0.0)
    table.ct4.refusals = 1
    async with running(table.gc.run):
        table.gc.purge(POD)
        await until(lambda: "failed to garbage-collect the conntrack table" in caplog.text)
        table.enter(OTHER, WORLD)
        table.gc.purge(OTHER)
        await until(lambda: not table.ct4.held)


async def test_conntrack_gc_runs_immediately_when_endpoint_nears_quota(
    table: Table, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "POLL_SECONDS", 0.001)
    async with running(table.gc.run):
        await until(lambda: len(table.quota.ended) == 1)
        table.quota.is_pressed = True
        await until(lambda: len(table.quota.ended) == 2)
        await asyncio.sleep(0.01)
        assert len(table.quota.ended) == 2


async def test_conntrack_purge_is_retried_after_failed_gc_run(table: Table) -> None:
    table.enter(POD, WORLD)
    table.gc.purge(POD)
    table.ct4.refusals = 1
    with pytest.raises(MapError):
        await table.gc.sweep()
    await table.gc.sweep()
    assert table.ct4.held == {}


async def test_conntrack_gc_of_large_table_yields_to_event_loop(table: Table) -> None:
    for port in range(3 * module.BATCH_SIZE):
        table.enter(POD, WORLD, port=port)
    turns = [0]

    async def other() -> None:
        while True:
            turns[0] += 1
            await asyncio.sleep(0)

    async with running(other):
        await table.gc.sweep()
    assert turns[0] >= 3

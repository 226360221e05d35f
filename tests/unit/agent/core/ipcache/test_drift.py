"""Tests that outside changes to the ipcache are detected by digest, repaired and reported."""

from collections.abc import Callable
from typing import Any

from cilia.contracts.ids import Identity
from services.agent.base.address import Prefix, ip_to_int, prefix
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.core.ipcache.desired import WORLD_LOCATIONS
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.subsystem import MAX_INCONCLUSIVE, IpcacheDrift
from tests.unit.agent.core.ipcache.table import FakeIpcacheMap
from tests.unit.agent.core.ipcache.test_reconciler import POD, WEB, Agent


class Looker:
    """Drift of an agent whose tables are complete."""

    def __init__(self) -> None:
        self.agent = Agent(FakeIpcacheMap(WORLD_LOCATIONS))
        self.agent.reconciler.set_local([POD.address], WEB)
        self.agent.reconciler.write_now()
        assert sum(self.agent.reconciler.plan.complete()) == 0
        self.renewed = 0
        self.reads: list[str] = []
        self.during: Callable[[], None] = lambda: None
        self.drift = IpcacheDrift(self.agent.reconciler, self.agent.table, self._in_thread, self._renew_all)

    async def _in_thread(self, read: Callable[[], Any]) -> Any:
        self.reads.append(read.__name__)
        found = read()
        self.during()
        return found

    def _renew_all(self) -> None:
        self.renewed += 1


async def test_ipcache_drift_check_skips_reading_entries_if_digest_matches() -> None:
    looker = Looker()
    assert await looker.drift.check_drift() == []
    assert looker.reads == ["read_digest"]


async def test_changed_missing_and_extra_ipcache_entries_are_repaired_and_reported() -> None:
    looker = Looker()
    table, other = looker.agent.table, Prefix(ip_to_int("10.1.0.77"))
    before = dict(table.kernel)
    table.kernel |= {POD: Location(4242), other: Location(1)}
    del table.kernel[prefix("0.0.0.0/0")]
    (drift,) = await looker.drift.check_drift()
    assert drift.part == "ipcache"
    assert set(drift.differences) == {
        f"10.1.0.9/32 was {Location(4242)}, not {Location(WEB)}",
        f"10.1.0.77/32 was {Location(1)}, not missing",
        f"0.0.0.0/0 was missing, not {before[prefix('0.0.0.0/0')]}",
    }
    assert table.kernel == before
    assert await looker.drift.check_drift() == []


async def test_ipcache_drift_reevaluates_all_flows_only_for_cidr_entries() -> None:
    looker = Looker()
    looker.agent.table.kernel[POD] = Location(4242)
    await looker.drift.check_drift()
    assert looker.renewed == 0
    looker.agent.table.kernel[prefix("198.51.100.0/24")] = Location(1)
    await looker.drift.check_drift()
    assert looker.renewed == 1


async def test_ipcache_drift_check_is_retried_after_concurrent_write() -> None:
    looker, identities = Looker(), iter([Identity(400), Identity(401)])

    def write() -> None:
        identity = next(identities, None)
        if identity is not None:
            looker.agent.reconciler.set_local([POD.address], identity)

    looker.during = write
    assert await looker.drift.check_drift() == []
    assert looker.reads == ["read_digest"] * 3


async def test_ipcache_drift_is_repaired_despite_writes_while_entries_are_read() -> None:
    looker, foreign = Looker(), prefix("198.51.100.0/24")
    table = looker.agent.table

    def write() -> None:
        if looker.reads[-1] == "read":
            looker.agent.reconciler.set_local([POD.address], Identity(400 + len(looker.reads)))

    looker.during = write
    table.kernel[foreign] = Location(1)
    (drift,) = await looker.drift.check_drift()
    assert list(drift.differences) == [f"198.51.100.0/24 was {Location(1)}, not missing"]
    assert (table.kernel.get(foreign), table.kernel[POD]) == (None, Location(402))


async def test_ipcache_drift_is_repaired_although_writes_overlap_every_digest() -> None:
    looker, foreign = Looker(), prefix("198.51.100.0/24")
    looker.during = lambda: looker.agent.reconciler.set_local([POD.address], Identity(400 + len(looker.reads)))
    looker.agent.table.kernel[foreign] = Location(1)
    reports = [each for _ in range(2 * MAX_INCONCLUSIVE) for each in await looker.drift.check_drift()]
    assert (len(reports), looker.reads.count("read")) == (1, 2)
    assert foreign not in looker.agent.table.kernel


async def test_ipcache_drift_check_under_continuous_writes_reports_nothing() -> None:
    looker, identity = Looker(), [400]

    def write() -> None:
        identity[0] += 1
        looker.agent.reconciler.set_local([POD.address], Identity(identity[0]))

    looker.during = write
    looker.agent.table.kernel[prefix("198.51.100.0/24")] = Location(1)
    assert await looker.drift.check_drift() == []
    looker.during = lambda: None
    assert [type(each) for each in await looker.drift.check_drift()] == [Drift]

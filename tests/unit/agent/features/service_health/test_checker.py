"""Tests the backend health checker with a fake clock, fake backends and a fake loadbalancer."""

import asyncio
import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest

from cilia.contracts.ids import NodeName
from cilia.contracts.loadbalancer import ReportHealth
from cilia.contracts.services import Backend, BackendState, Balancing, HealthCheck
from cilia.runtime.errors import Unavailable
from laboratory.service_maps import service_view
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.service_health.checker import (
    GAP_SECONDS,
    MAX_CONCURRENT,
    MAX_PER_SERVICE,
    MAX_REPORTED,
    Checker,
)
from services.agent.features.service_health.results import Target
from tests.fakes.clock import in_fake_time, now
from tests.unit.agent.loops import running

CHECKED = Balancing(check=HealthCheck(interval_seconds=1, rise=2, fall=3))


class Rig:
    """Backends behave as their service is called."""

    def __init__(self) -> None:
        self.probed: list[tuple[str, float]] = []
        self.reports: list[ReportHealth] = []
        self.told: list[str] = []
        self.is_away = False
        self.views: dict[str, ServiceView] = {}
        self.checker = Checker(NodeName("here"), self._probe, self._send, lambda _, words: self.told.append(words))

    def put(self, name: str, state: BackendState = BackendState.ACTIVE, count: int = 1, checker: str = "here") -> None:
        backends = {f"fd00::{number}": Backend(1, state, checker=checker) for number in range(count)}
        before, self.views[name] = self.views.get(name), service_view(backends, name, balancing=CHECKED)
        self.checker.update_service(name, before, self.views[name])

    async def reported_in(self, seconds: float) -> set[str]:
        self.reports.clear()
        await asyncio.sleep(seconds)
        failing = {f"{key.service} fails" for report in self.reports for key in report.failing}
        return failing | {f"{key.service} passes" for report in self.reports for key in report.passing}

    async def _probe(self, target: Target) -> str:
        name = target.backend.service
        self.probed.append((name, now()))
        if name == "socketless":
            raise OSError(errno.EMFILE, "too many")
        if name.startswith("hanging"):
            await asyncio.sleep(1000)
        return "" if name == "well" else "refused"

    async def _send(self, report: ReportHealth) -> None:
        if self.is_away:
            raise Unavailable("loadbalancer", "away")
        self.reports.append(report)


@asynccontextmanager
async def checking() -> AsyncIterator[Rig]:
    rig = Rig()
    async with running(rig.checker.probes.run, rig.checker.report):
        yield rig


@in_fake_time
async def test_backend_health_result_is_resent_until_backend_state_reflects_it() -> None:
    async with checking() as rig:
        rig.put("ill")
        assert not await rig.reported_in(2)
        assert await rig.reported_in(1.1) == await rig.reported_in(5) == {"ill fails"}
        rig.put("ill", BackendState.QUARANTINED)
        assert not await rig.reported_in(10)
        rig.put("ill")  # as after a restore of etcd
        assert await rig.reported_in(0.01) == {"ill fails"}
    assert rig.told == ["refused"]


@in_fake_time
async def test_new_health_checker_unquarantines_backend_only_after_own_checks_pass() -> None:
    async with checking() as rig:
        rig.put("well", BackendState.QUARANTINED)
        rig.put("ill", BackendState.QUARANTINED)
        assert not await rig.reported_in(1)
        assert await rig.reported_in(10) == {"well passes"}


@in_fake_time
async def test_node_stops_reporting_health_of_backend_no_longer_assigned_to_it() -> None:
    async with checking() as rig:
        rig.put("ill")
        assert await rig.reported_in(5)
        rig.put("ill", checker="there")
        rig.probed.clear()
        assert not await rig.reported_in(5)
        assert not rig.probed
        rig.put("ill")
        assert not await rig.reported_in(2)


@in_fake_time
async def test_service_changes_do_not_reset_health_check_count() -> None:
    async with checking() as rig:
        for turn in range(32):
            rig.put("ill", count=1 + turn % 2)
            await asyncio.sleep(0.1)
    assert rig.reports


@in_fake_time
async def test_backend_health_reports_are_retried_after_lb_controller_outage() -> None:
    async with checking() as rig:
        rig.is_away = True
        rig.put("ill")
        await asyncio.sleep(60)
        assert "failed to report the health" in rig.checker.last_error
        rig.is_away = False
        assert await rig.reported_in(2) == {"ill fails"}
        assert not rig.checker.last_error


@in_fake_time
async def test_socket_exhaustion_does_not_mark_backends_unhealthy() -> None:
    async with checking() as rig:
        rig.put("socketless")
        assert not await rig.reported_in(10)
    assert rig.checker.counters.skipped > 3


@in_fake_time
async def test_hanging_backends_do_not_delay_health_checks_of_other_services() -> None:
    async with checking() as rig:
        rig.put("hanging", count=2 * MAX_CONCURRENT)
        rig.put("ill")
        assert await rig.reported_in(3.5) == {"ill fails"}
    assert sum(name == "hanging" for name, _ in rig.probed) == MAX_PER_SERVICE


@in_fake_time
async def test_concurrent_health_checks_are_limited() -> None:
    async with checking() as rig:
        for number in range(20):
            rig.put(f"hanging{number}", count=20)
        await asyncio.sleep(10)
        assert len(rig.probed) == MAX_CONCURRENT


@in_fake_time
async def test_backend_health_checks_are_paced_and_reported_in_bounded_messages() -> None:
    async with checking() as rig:
        rig.put("ill", count=300)
        await asyncio.sleep(8)
    times = [at for _, at in rig.probed]
    assert min(later - at for at, later in pairwise(times)) == pytest.approx(GAP_SECONDS)
    assert times[299] > 0.9
    assert max(len(report.failing) for report in rig.reports) == MAX_REPORTED
    assert len({key for report in rig.reports for key in report.failing}) == 300


@in_fake_time
async def test_hanging_services_do_not_delay_health_checks_of_other_namespaces() -> None:
    async with checking() as rig:
        for number in range(10):
            rig.put(f"hanging/{number}", count=MAX_PER_SERVICE)
        rig.put("shop/ill")
        assert await rig.reported_in(4) == {"shop/ill fails"}

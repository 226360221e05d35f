"""Tests how the agent collects its subsystems' status and derives its overall state."""

from collections.abc import Iterable
from typing import cast

import pytest

from cilia.bus.rpc.settings import RunningSettings
from cilia.contracts.agent import AgentState, LoopName, LoopStatus, TableStatus
from cilia.contracts.ids import NodeName
from cilia.runtime.diagnostics.metrics import Metrics, rss_bytes
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.api.status import STARTING_SECONDS, StatusCollector, agent_state
from services.agent.core.endpoint.store import Endpoints
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from tests.unit.agent.core.endpoint.test_store import pod
from tests.unit.agent.core.node.test_pool import granted


class FakeSubsystem(Subsystem):
    def __init__(self, name: str, *errors: str) -> None:
        self._name = name
        self._errors = errors

    def statuses(self) -> Iterable[LoopStatus]:
        yield LoopStatus(LoopName(self._name), 1, 0, 0)

    def errors(self) -> Iterable[str]:
        return self._errors

    def register_metrics(self, metrics: Metrics) -> None:
        metrics.gauge(self._name, "of a fake", lambda: 5)


class FakeNode(FakeSubsystem):
    def __init__(self, *, complete: bool = True) -> None:
        super().__init__("registration")
        self.pool = granted("10.1.0.0/28", versions=[4])
        self.bus = self
        self.connected = True
        self._complete = complete

    def status_fields(self) -> dict[str, object]:
        return {"missing_features": ("tcx",)}

    def table_statuses(self) -> tuple[TableStatus, ...]:
        return (table("nodes"), table("endpoints", complete=self._complete))


class FakeEndpoints(FakeSubsystem):
    def __init__(self) -> None:
        super().__init__("rows")
        self.endpoints = Endpoints([pod(7), pod(8, "db")])

    def count_ready(self) -> int:
        return 1


def table(name: str, *, complete: bool = True) -> TableStatus:
    return TableStatus(name=name, complete=complete, shards=1, rows=3, sequence=9, resyncs=0)


def status(*subsystems: Subsystem, age: float = 60.0, complete: bool = True) -> StatusCollector:
    times = iter([0.0, age])
    node, endpoints = FakeNode(complete=complete), FakeEndpoints()
    config = Config(node=NodeName("node1"), ipv4="192.0.2.1", ipv6="2001:db8::1")
    return StatusCollector(
        config,
        cast(NodeSubsystem, node),
        cast(EndpointSubsystem, endpoints),
        [node, endpoints, *subsystems],
        RunningSettings("node1", config),
        clock=lambda: next(times),
    )


@pytest.mark.parametrize(
    ("degraded", "uptime", "complete", "state"),
    [
        ("", 60, True, AgentState.READY),
        ("", 60, False, AgentState.READY),
        ("", 1, True, AgentState.READY),
        ("", 1, False, AgentState.STARTING),
        ("not connected to NATS", 1, True, AgentState.STARTING),
        ("not connected to NATS", 60, True, AgentState.DEGRADED),
        ("not connected to NATS", STARTING_SECONDS, True, AgentState.DEGRADED),
    ],
)
def test_agent_health_derives_from_errors_uptime_and_initial_sync(
    degraded: str, uptime: float, complete: bool, state: AgentState
) -> None:
    assert agent_state(degraded, uptime, (table("nodes"), table("policies", complete=complete))) is state


def test_agent_status_includes_every_subsystem() -> None:
    found = status(FakeSubsystem("routes"), FakeSubsystem("policy")).status()
    assert [loop.name for loop in found.loops] == ["registration", "rows", "routes", "policy"]
    assert [each.name for each in found.tables] == ["nodes", "endpoints"]
    assert (found.state, found.uptime_seconds, found.bus_connected) == (AgentState.READY, 60.0, True)
    assert (found.endpoints, found.endpoints_ready, found.pod_cidrs) == (2, 1, ("10.1.0.0/28",))
    assert (found.node, found.ipv4, found.ipv6) == ("node1", "192.0.2.1", "2001:db8::1")
    assert found.missing_features == ("tcx",)
    assert found.rss_bytes > 1_000_000


def test_agent_subsystem_errors_are_joined_skipping_empty_strings() -> None:
    degraded = status(
        FakeSubsystem("routes", "", "no route"), FakeSubsystem("policy"), FakeSubsystem("ipcache", "full")
    )
    assert degraded.degraded_reason() == "no route; full"
    assert degraded.status().state is AgentState.DEGRADED
    assert status(FakeSubsystem("routes", "")).degraded_reason() == ""


def test_agent_metrics_cover_subsystems_and_process() -> None:
    metrics = Metrics()
    status(FakeSubsystem("routes")).register_metrics(metrics)
    text = metrics.prometheus().decode()
    for name in ("registration", "rows", "routes"):
        assert f"cilia_{name} 5.0" in text
    assert "cilium_process_resident_memory_bytes" in text
    assert rss_bytes() > 0


def test_agent_subsystem_base_class_has_empty_defaults() -> None:
    subsystem = Subsystem()
    assert (dict(subsystem.loops()), tuple(subsystem.statuses()), tuple(subsystem.errors())) == ({}, (), ())
    assert dict(subsystem.map_entries()) == {}
    subsystem.register_metrics(Metrics())
    subsystem.close()

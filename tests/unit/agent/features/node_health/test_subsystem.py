"""Tests the health probe loops with a fake clock and a simulated lossy network."""

import errno
from asyncio import sleep
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import pairwise
from typing import Any

import pytest

from cilia.contracts.ids import NodeName
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import BadConfig
from services.agent.base.config import Config
from services.agent.features.node_health.endpoint import HealthEndpoint
from services.agent.features.node_health.paths import ENDPOINT_PATHS, Probe, plan_probes
from services.agent.features.node_health.settings import HealthConfig
from services.agent.features.node_health.subsystem import HealthSubsystem
from tests.fakes.clock import in_fake_time, now
from tests.unit.agent.features.node_health.nodes import node, table
from tests.unit.agent.features.node_health.test_endpoint import FakeLink
from tests.unit.agent.loops import running


class Network:
    """The subsystem of n1, what it sends and what it tells."""

    def __init__(self, **settings: Any) -> None:
        self.loses: Callable[[Probe], bool] = lambda _: False
        self.loss_seconds = 1.0
        self.sent = Counter[Probe]()
        self.times: list[float] = []
        self.told: list[str] = []
        config = Config(
            node=NodeName("n1"), ipv4=node(1).ipv4, health=HealthConfig(**{"period_seconds": 10} | settings)
        )
        self.has_endpoints: Callable[[], bool] = lambda: False
        endpoint = HealthEndpoint(config, FakeLink(), lambda _: "")
        self.subsystem = HealthSubsystem(
            config, lambda peer: self.told.append(f"{peer.node} {peer.state}"), endpoint, self
        )

    async def have_endpoints(self, _: Probe, *, after_loss: bool) -> bool:
        return self.has_endpoints()

    async def send(self, probe: Probe) -> float | None:
        self.sent[probe] += 1
        self.times.append(now())
        if not self.loses(probe):
            return 0.001
        await sleep(self.loss_seconds)
        return None

    @property
    def counts(self) -> dict[str, int]:
        row = self.subsystem.summarize()
        assert row
        return +Counter(row.counts)


@asynccontextmanager
async def cluster_of(size: int, **settings: Any) -> AsyncIterator[Network]:
    network = Network(**settings)
    network.subsystem.feed(table(size), ())
    async with running(*network.subsystem.loops().values()):
        yield network


@pytest.mark.parametrize(("size", "period", "pause"), [(3, 10, 5), (11, 10, 1), (4901, 7000, 1)])
@in_fake_time
async def test_node_health_probe_period_grows_with_cluster_size_to_bound_rate(
    size: int, period: int, pause: int
) -> None:
    async with cluster_of(size) as network:
        echoes: list[float] = []  # scans send none
        network.loses = lambda probe: probe.protocol == "icmp" and bool(echoes.append(now()))
        await sleep(100)
    pauses = [later - earlier for earlier, later in pairwise(echoes[::4])]
    assert 0.8 * pause <= min(pauses) < max(pauses) <= 1.21 * pause
    row = network.subsystem.summarize()
    assert row
    assert (row.period_seconds, network.told) == (period, [])


@in_fake_time
async def test_only_healthy_peers_use_long_health_probe_period() -> None:
    async with cluster_of(2, period_seconds=HealthConfig().period_seconds) as network:
        await sleep(13)
        assert network.counts == {"reachable": 1}
        network.subsystem.feed(table(3), ())
        await sleep(19)
        assert network.counts == {"reachable": 2}
        network.sent.clear()
        await sleep(600)
        assert 8 <= max(network.sent.values()) <= 13
        network.loses = plan_probes(node(1), node(3)).__contains__
        await sleep(76)
        network.loses = lambda _: False
        await sleep(3.1)
    assert network.told == ["n3 unreachable", "n3 reachable"]


@in_fake_time
async def test_node_health_failure_and_recovery_each_emit_one_event() -> None:
    async with cluster_of(3) as network:
        network.subsystem.register_metrics(metrics := Metrics())
        network.loses = plan_probes(node(1), node(3)).__contains__
        await sleep(100)
        assert b'cilium_node_health_connectivity_status{status="unreachable",type="node"} 1.0' in metrics.prometheus()
        network.loses = lambda _: False
        await sleep(3.1)
    assert network.told == ["n3 unreachable", "n3 reachable"]


@in_fake_time
async def test_intermittent_packet_loss_does_not_change_node_health_state() -> None:
    async with cluster_of(2) as network:
        network.loses = lambda probe: network.sent[probe] % 3 > 0
        await sleep(100)
        assert (network.told, network.counts) == ([], {"reachable": 1})
        network.loses = lambda _: True
        await sleep(30)
        network.loses = lambda probe: network.sent[probe] % 3 == 0
        await sleep(100)
    assert network.told == ["n2 unreachable"]


@in_fake_time
async def test_briefly_missing_route_raises_no_node_health_alarm() -> None:
    async with cluster_of(2) as network:
        network.loss_seconds, network.loses = 0, lambda _: now() < network.times[0] + 1.5
        await sleep(30)
    assert (network.told, network.counts) == ([], {"reachable": 1})


@pytest.mark.parametrize("present", [range(1, 2), range(2, 20)], ids=["others join", "this one joins"])
@in_fake_time
async def test_new_nodes_get_grace_period_before_health_probing(present: range) -> None:
    async with cluster_of(0) as network:
        network.subsystem.feed({row.name: row for row in map(node, present)}, ())
        await sleep(100)
        network.subsystem.feed(table(19), ())
        await sleep(40)
    assert network.times[0] >= 105
    assert network.counts == {"reachable": 18}


@pytest.mark.parametrize("deleted", ["n1", "n2"])
@in_fake_time
async def test_node_deleted_during_health_probe_is_not_reported_as_failed(deleted: NodeName) -> None:
    def delete(_: Probe) -> bool:
        network.subsystem.feed({}, (deleted,))
        return True

    async with cluster_of(2) as network:
        network.loses = delete
        await sleep(100)
    assert (network.told, set(network.sent.values())) == ([], {3})


@in_fake_time
async def test_node_isolated_from_5000_peers_limits_its_health_probe_rate() -> None:
    async with cluster_of(5000) as network:
        network.loses = lambda _: True
        await sleep(500)
        assert network.counts["unreachable"] > 100
        assert len(network.times) < 500 * 24
        network.loses = lambda _: False
        await sleep(60)
    assert "unreachable" not in network.counts


@pytest.mark.parametrize(("is_cut", "told"), [(False, []), (True, ["n2 unreachable"])])
@in_fake_time
async def test_socket_exhaustion_does_not_change_node_health_state(
    is_cut: bool, told: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(_: Probe) -> bool:
        raise OSError(errno.EMFILE, "too many open files")

    async with cluster_of(2) as network:
        network.loses = lambda _: is_cut
        await sleep(30)
        network.loses = refuse
        await sleep(100)
    assert (network.told, caplog.text.count("failed to send health probe pods/tcp/ipv4")) == (told, 1)


@in_fake_time
async def test_zero_period_disables_health_probes() -> None:
    async with cluster_of(3, period_seconds=0) as network:
        assert (network.subsystem.loops(), network.subsystem.summarize()) == ({}, None)


@pytest.mark.parametrize("value", [-1, float("nan"), 10**6])
@pytest.mark.parametrize(
    "name", [name for name in HealthConfig.__struct_fields__ if name not in ("endpoint", "stop_rollout")]
)
def test_invalid_health_setting_error_names_field(name: str, value: Any) -> None:
    with pytest.raises(BadConfig, match=f"health.{name}.*{value}"):
        HealthConfig(**{name: value})


@in_fake_time
async def test_socket_exhaustion_does_not_mark_partly_reachable_node_unreachable() -> None:
    def refuse(_: Probe) -> bool:
        raise OSError(errno.EMFILE, "too many open files")

    async with cluster_of(2) as network:
        network.loses = lambda probe: probe.protocol == "icmp"
        await sleep(30)
        network.loses = refuse
        await sleep(30)
    assert (network.told, network.counts) == (["n2 impaired"], {"impaired": 1})


@in_fake_time
async def test_endpoint_probes_fail_only_if_both_nodes_have_health_endpoint() -> None:
    async with cluster_of(2) as network:
        network.loses = lambda probe: probe.path in ENDPOINT_PATHS
        await sleep(30)
        assert {probe.path for probe in network.sent} == {"node", "pods"}
        network.has_endpoints = lambda: True
        await sleep(30)
        assert network.told == ["n2 unreachable"]
        network.has_endpoints = lambda: False
        await sleep(30)
    assert network.told == ["n2 unreachable", "n2 reachable"]


@in_fake_time
async def test_peer_agent_restart_between_health_probe_attempts_raises_no_alarm() -> None:
    first: list[float] = []

    def loses(probe: Probe) -> bool:
        if probe.path not in ENDPOINT_PATHS:
            return False
        first.append(now())
        return now() < first[0] + 2.5

    async with cluster_of(2) as network:
        network.loses, network.has_endpoints = loses, lambda: not first or now() > first[0] + 2.5
        await sleep(60)
    assert (network.told, network.counts, now() > first[0] + 2.5) == ([], {"reachable": 1}, True)


@pytest.mark.parametrize("path", ["node", "pods"])
@in_fake_time
async def test_node_health_scan_finds_faults_between_single_node_pairs(path: str) -> None:
    probes = (probe for number in range(50, 301, 50) for probe in plan_probes(node(1), node(number)))
    lost = {probe for probe in probes if (probe.path, probe.family) == (path, "ipv6")}
    async with cluster_of(301, period_seconds=HealthConfig().period_seconds) as network:
        await sleep(100)
        assert len(network.times) < 100 * 6
        network.loses = lost.__contains__
        await sleep(320)
    assert len(network.told) == 6

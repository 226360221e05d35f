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
from cilia.diagnostics.metrics import Metrics
from cilia.errors import BadConfig
from services.agent.config import Config
from services.agent.monitoring.node_health.endpoint import HealthEndpoint
from services.agent.monitoring.node_health.paths import ENDPOINT_PATHS, Probe, plan_probes
from services.agent.monitoring.node_health.settings import HealthConfig
from services.agent.monitoring.node_health.subsystem import HealthSubsystem
from tests.fakes.clock import in_fake_time, now
from tests.unit.agent.loops import running
from tests.unit.agent.monitoring.node_health.nodes import node, table
from tests.unit.agent.monitoring.node_health.test_endpoint import FakeLink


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
async def test_the_period_grows_so_that_the_pace_does_not(size: int, period: int, pause: int) -> None:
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
async def test_only_healthy_peers_wait_for_the_long_default_period() -> None:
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
async def test_a_failure_and_its_end_are_told_once_each_and_measured() -> None:
    async with cluster_of(3) as network:
        network.subsystem.measure(metrics := Metrics())
        network.loses = plan_probes(node(1), node(3)).__contains__
        await sleep(100)
        assert b'cilium_node_health_connectivity_status{status="unreachable",type="node"} 1.0' in metrics.prometheus()
        network.loses = lambda _: False
        await sleep(3.1)
    assert network.told == ["n3 unreachable", "n3 reachable"]


@in_fake_time
async def test_two_losses_in_three_raise_no_alarm_and_two_answers_in_three_end_none() -> None:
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
async def test_a_route_that_is_missing_for_a_moment_raises_no_alarm() -> None:
    async with cluster_of(2) as network:
        network.loss_seconds, network.loses = 0, lambda _: now() < network.times[0] + 1.5
        await sleep(30)
    assert (network.told, network.counts) == ([], {"reachable": 1})


@pytest.mark.parametrize("present", [range(1, 2), range(2, 20)], ids=["others join", "this one joins"])
@in_fake_time
async def test_nodes_get_time_to_learn_of_each_other(present: range) -> None:
    async with cluster_of(0) as network:
        network.subsystem.feed({row.name: row for row in map(node, present)}, ())
        await sleep(100)
        network.subsystem.feed(table(19), ())
        await sleep(40)
    assert network.times[0] >= 105
    assert network.counts == {"reachable": 18}


@pytest.mark.parametrize("deleted", ["n1", "n2"])
@in_fake_time
async def test_a_deletion_in_the_midst_of_a_visit_is_no_failure(deleted: NodeName) -> None:
    def delete(_: Probe) -> bool:
        network.subsystem.feed({}, (deleted,))
        return True

    async with cluster_of(2) as network:
        network.loses = delete
        await sleep(100)
    assert (network.told, set(network.sent.values())) == ([], {3})


@in_fake_time
async def test_a_node_that_was_cut_off_from_5000_sends_no_storm_and_recovers_within_a_minute() -> None:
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
async def test_want_of_sockets_changes_no_verdict(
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
async def test_a_period_of_zero_is_off() -> None:
    async with cluster_of(3, period_seconds=0) as network:
        assert (network.subsystem.loops(), network.subsystem.summarize()) == ({}, None)


@pytest.mark.parametrize("value", [-1, float("nan"), 10**6])
@pytest.mark.parametrize("name", [name for name in HealthConfig.__struct_fields__ if name != "endpoint"])
def test_a_bad_setting_is_named(name: str, value: Any) -> None:
    with pytest.raises(BadConfig, match=f"health.{name}.*{value}"):
        HealthConfig(**{name: value})


@in_fake_time
async def test_want_of_sockets_makes_no_outage_of_a_firewall() -> None:
    def refuse(_: Probe) -> bool:
        raise OSError(errno.EMFILE, "too many open files")

    async with cluster_of(2) as network:
        network.loses = lambda probe: probe.protocol == "icmp"
        await sleep(30)
        network.loses = refuse
        await sleep(30)
    assert (network.told, network.counts) == (["n2 impaired"], {"impaired": 1})


@in_fake_time
async def test_endpoint_paths_fail_only_while_both_nodes_have_an_endpoint() -> None:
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
async def test_an_agent_that_restarts_between_the_first_and_the_last_attempt_raises_no_alarm() -> None:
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
async def test_scans_find_faults_of_single_pairs_at_one_peer_per_second(path: str) -> None:
    probes = (probe for number in range(50, 301, 50) for probe in plan_probes(node(1), node(number)))
    lost = {probe for probe in probes if (probe.path, probe.family) == (path, "ipv6")}
    async with cluster_of(301, period_seconds=HealthConfig().period_seconds) as network:
        await sleep(100)
        assert len(network.times) < 100 * 6
        network.loses = lost.__contains__
        await sleep(320)
    assert len(network.told) == 6

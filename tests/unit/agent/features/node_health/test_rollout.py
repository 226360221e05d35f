"""Tests when a new agent lets a rolling update continue, with a fake clock and network."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.api.subsystem import Readiness
from services.agent.features.node_health.paths import plan_probes
from services.agent.features.node_health.rollout import BASELINE_FILE, RolloutSubsystem
from services.agent.features.node_health.settings import HealthConfig
from tests.fakes.clock import in_fake_time
from tests.unit.agent.features.node_health.nodes import node, table
from tests.unit.agent.features.node_health.test_subsystem import Network
from tests.unit.agent.loops import running


def on(*paths):
    return lambda probe: probe.path in paths


def to(number):
    return plan_probes(node(1), node(number)).__contains__


class Machine(Subsystem):
    """The node n1, on which one agent runs after another."""

    def __init__(self, directory):
        self.directory, self.nodes, self.dead = directory, table(3), set()
        self.error = self.endpoint_error = ""

    def errors(self):
        return (self.error,)

    async def is_running(self, name):
        return name not in self.dead

    @asynccontextmanager
    async def agent(self, loses, *, is_first_run=False, **settings):
        self.network = network = Network()
        network.loses, network.has_endpoints = loses, lambda: not self.endpoint_error
        health = network.subsystem
        health.endpoint.error = self.endpoint_error
        health.endpoint.addresses = () if self.endpoint_error else ("10.0.1.0",)
        health.feed(self.nodes, ())
        own = HealthConfig(**settings)
        config = Config(node="n1", ipv4=node(1).ipv4, state_directory=str(self.directory), health=own)
        gate = RolloutSubsystem(config, health, others=[self], is_running=self.is_running, is_first_run=is_first_run)
        async with running(*health.loops().values(), *gate.loops().values()):
            await asyncio.sleep(40)
            yield gate

    async def passes(self, loses=lambda _: False, **options):
        async with self.agent(loses, **options) as gate:
            return not gate.why_unproven()


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(asyncio, "to_thread", lambda work, *arguments: asyncio.sleep(0, work(*arguments)))
    return Machine(tmp_path)


@pytest.mark.parametrize(("size", "path"), [(2, "pods"), (3, "pod-to-pod"), (40, "node-port")])
@in_fake_time
async def test_agent_that_breaks_a_path_stays_unready_across_restarts_until_it_is_repaired(machine, size, path):
    machine.nodes = table(size)
    assert await machine.passes()
    assert not await machine.passes(on(path))
    async with machine.agent(on(path)) as gate:
        assert f"{path}/tcp/ipv6 get no reply from n" in next(gate.warnings())
        machine.network.loses = on()
        await asyncio.sleep(10)
        assert (gate.why_unproven(), [*gate.warnings()]) == ("", [])


@in_fake_time
async def test_silent_node_stops_a_rollout_only_if_it_is_alive_and_no_other_node_replies(machine):
    assert await machine.passes(to(3))
    assert not await machine.passes(on("pods", "node"))
    machine.dead = {"n2"}
    assert await machine.passes(on("pods", "node"))


@in_fake_time
async def test_path_that_was_blocked_under_the_previous_agent_does_not_stop_a_rollout(machine):
    async with machine.agent(on()) as gate:
        machine.network.loses = on("pod-to-pod")
        await asyncio.sleep(40)
        assert not gate.why_unproven()
    assert await machine.passes(on("pod-to-pod"))


@in_fake_time
async def test_rollout_without_a_readable_baseline_needs_only_the_pod_network(machine):
    (machine.directory / BASELINE_FILE).write_text("[1")
    assert not await machine.passes(on("pod-to-pod"))
    assert await machine.passes(on("node", "node-port", "pod-to-node"))


@pytest.mark.parametrize("options", [{"is_first_run": True}, {"stop_rollout": False}, {"period_seconds": 0}])
@in_fake_time
async def test_new_node_and_agent_with_the_check_turned_off_need_no_probes(machine, options):
    assert await machine.passes(on("pods"), **options)


@pytest.mark.parametrize("nodes", [table(1), table(2) | {"n1": replace(node(1), routing="native")}])
@in_fake_time
async def test_only_node_of_its_routing_mode_passes(machine, nodes):
    machine.nodes = {name: replace(row, routing=row.routing or "vxlan:8472") for name, row in nodes.items()}
    assert await machine.passes(on("pods"))


@in_fake_time
async def test_broken_health_endpoint_stops_a_rollout_only_if_it_worked_before(machine):
    for error, passes in (("no link", True), ("", True), ("no link", False)):
        machine.endpoint_error = error
        assert await machine.passes() is passes


@in_fake_time
async def test_agent_becomes_ready_after_its_probes_and_stays_ready_without_the_control_plane(machine):
    machine.error = "not connected to NATS"
    async with machine.agent(on()) as gate:
        readiness = Readiness([machine, gate])
        assert readiness.why_unready() == "not connected to NATS"
        machine.error = ""
        assert readiness.why_unready() == "the health probes have not run yet"
        await asyncio.sleep(5)
        assert not readiness.why_unready()
        machine.error = "not connected to NATS"
        assert not readiness.why_unready()


@in_fake_time
async def test_change_to_a_routing_mode_that_does_not_work_stops_at_the_second_node(machine):
    machine.nodes = {name: replace(row, routing="vxlan:8472") for name, row in table(3).items()}
    machine.nodes["n2"] = replace(node(2), routing="native")
    assert await machine.passes(to(2))
    machine.nodes["n1"] = replace(node(1), routing="native")
    assert not await machine.passes(on("pods"))
    assert await machine.passes(to(3))

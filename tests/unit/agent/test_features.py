"""Tests that the agent's features connect themselves when they are opened."""

import gc
import weakref
from contextlib import AsyncExitStack

import pytest

from cilia.contracts.agent import AgentStatus
from cilia.runtime.diagnostics.metrics import Metrics
from laboratory.simulation.kernel.node import MemoryNode
from services.agent.__main__ import open_subsystems
from services.agent.base.config import Config
from services.agent.base.feature import Feature
from services.agent.base.restarts import Restarts
from services.agent.features.workloads.overrides import NodeOverrides
from tests.fakes.bus import Broker


def open_all(config, stack):
    kernel, overrides = MemoryNode(config.ipv4).open_kernel(), NodeOverrides(config)
    return open_subsystems(kernel, Broker().bus(), Metrics(), stack, overrides=overrides, restarts=Restarts())


def unwrapped(subsystems):
    return [inner for each in subsystems for inner in (each.group.subsystems if isinstance(each, Feature) else [each])]


@pytest.fixture
async def features(tmp_path):
    config = Config(node="node1", ipv4="192.0.2.1", state_directory=str(tmp_path), socket=str(tmp_path / "agent.sock"))
    async with AsyncExitStack() as stack:
        opened = await open_all(config, stack)
        yield {type(each).__name__.removesuffix("Subsystem"): each for each in unwrapped(opened)}


async def test_node_changes_reach_the_mesh_then_the_ipcache_then_the_routes(features):
    assert features["Node"].nodes_changed._callbacks[:3] == (
        features["Mesh"].follower.feed_nodes,
        features["Ipcache"].reconciler.feed_nodes,
        features["Route"].reconciler.feed,
    )


async def test_registration_schedules_a_comparison_of_the_published_endpoints(features):
    assert features["Endpoint"]._republication.compare in features["Node"].comparison_due._callbacks


async def test_drift_checks_registered_after_the_drift_subsystem_get_loops(features):
    assert {f"{name} drift" for name in ("address", "link", "policy", "program", "route")} < {
        *features["Drift"].loops()
    }


async def test_no_two_features_set_the_same_status_field(features):
    names = [name for each in features.values() for name in each.status_fields()]
    assert len(names) == len(set(names) & set(AgentStatus.__struct_fields__)) > 0


async def test_no_part_keeps_a_subsystem_of_a_feature_that_restarts_alone(tmp_path):
    config = Config(
        node="node1", ipv4="192.0.2.1", state_directory=str(tmp_path), egress_gateway=True, host_firewall=True
    )
    async with AsyncExitStack() as stack:
        features = [each for each in await open_all(config, stack) if isinstance(each, Feature)]
        assert {"bgp", "egress", "gateway", "l2", "node_health"} < {each.name for each in features}
        for feature in features:
            old = [*map(weakref.ref, feature.group.subsystems)]
            feature.close()
            feature._open()
            gc.collect()
            assert [each() for each in old if each()] == [], feature.name

"""Tests that the agent's features connect themselves when they are opened."""

import pkgutil
from contextlib import AsyncExitStack

import pytest

import services.agent.features
from cilia.contracts.agent import AgentStatus
from cilia.runtime.diagnostics.metrics import Metrics
from laboratory.simulation.kernel.node import MemoryNode
from services.agent.__main__ import open_features, open_subsystems
from services.agent.base.config import Config
from services.agent.base.subsystem import Groups
from services.agent.core.assembly import open_core
from services.agent.features.cni.deletions import SavedDeletions
from tests.fakes.bus import Broker


@pytest.fixture
async def features(tmp_path):
    config = Config(node="node1", ipv4="192.0.2.1", state_directory=str(tmp_path), socket=str(tmp_path / "agent.sock"))
    async with AsyncExitStack() as stack:
        opened = await open_subsystems(config, MemoryNode(config.ipv4).open_kernel(), Broker().bus(), Metrics(), stack)
        yield {type(each).__name__.removesuffix("Subsystem"): each for each in opened}


async def test_node_changes_reach_the_mesh_then_the_ipcache_then_the_routes(features):
    assert features["Node"].nodes_changed._callbacks[:3] == [
        features["Mesh"].follower.feed_nodes,
        features["Ipcache"].reconciler.feed_nodes,
        features["Route"].reconciler.feed,
    ]


async def test_registration_schedules_a_comparison_of_the_published_endpoints(features):
    assert features["Endpoint"]._republication.compare in features["Node"].comparison_due._callbacks


async def test_drift_checks_registered_after_the_drift_subsystem_get_loops(features):
    assert {f"{name} drift" for name in ("address", "link", "policy", "program", "route")} < {
        *features["Drift"].loops()
    }


async def test_no_two_features_set_the_same_status_field(features):
    names = [name for each in features.values() for name in each.status_fields()]
    assert len(names) == len(set(names) & set(AgentStatus.__struct_fields__)) > 0


async def test_each_feature_has_a_group_with_only_the_subsystems_of_its_folder(tmp_path):
    config = Config(
        node="node1", ipv4="192.0.2.1", state_directory=str(tmp_path), egress_gateway=True, host_firewall=True
    )
    async with AsyncExitStack() as stack:
        kernel, groups = MemoryNode(config.ipv4).open_kernel(), Groups(stack)
        core = await open_core(
            config, kernel, Broker().bus(), group=Groups(stack).create("core"), before_restore=lambda _: None
        )
        open_features(core, groups, SavedDeletions(tmp_path), None)
    folders = {each.name for each in pkgutil.iter_modules(services.agent.features.__path__)}
    assert groups.by_name.keys() == folders - {"wireguard"}  # the drivers that encryption uses
    for name, group in groups.by_name.items():
        assert {type(each).__module__.split(".")[3] for each in group.subsystems} <= {name}

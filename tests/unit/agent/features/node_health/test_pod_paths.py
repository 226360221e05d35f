"""Tests the probes of a remote cluster, with a fake clock and network."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cilia.contracts.encryption import Plan
from services.agent.base.config import Config
from services.agent.features.node_health import raw_sockets
from services.agent.features.node_health.peers import Member
from services.agent.features.node_health.pod_paths import PodPathSubsystem
from services.agent.features.node_health.settings import HealthConfig
from tests.fakes.clock import in_fake_time
from tests.unit.agent.features.node_health.nodes import node
from tests.unit.agent.loops import running

REMOTE = {each: replace(node(each), name=f"west/n{each}") for each in range(200, 300)}


def agent(number=1, **settings):
    own = node(number)
    config = Config(node=own.name, ipv4=own.ipv4, health=HealthConfig(**settings))
    tables = SimpleNamespace(remote_nodes=SimpleNamespace(shards=["west"], rows=lambda _: REMOTE))
    peers = SimpleNamespace(own=Member(own, 0), neighbours=list, unhealthy=list)
    health = SimpleNamespace(peers=peers, prober=SimpleNamespace(check_pod_path=None))
    return PodPathSubsystem(config, SimpleNamespace(devices=None), tables, health, Plan)


@pytest.fixture
def probe(monkeypatch):
    async def for_a_minute(replies, *agents):
        """Return the number of probes to each address."""
        sent = Counter()

        async def exchange(probes, _):
            sent.update(packet.destination for _, packet in probes)
            return {key for key, _ in probes} - {key for key, packet in probes if replies(packet)}

        monkeypatch.setattr(raw_sockets, "_exchange", exchange)
        async with running(*(each.loops()["pod paths"] for each in agents)):
            await asyncio.sleep(61)
        return sent

    return for_a_minute


@in_fake_time
async def test_remote_cluster_whose_input_chains_drop_probes_is_reported_only_while_it_is_cut_off(probe):
    await probe(lambda _: False, paths := agent())
    assert "cluster west does not reply" in next(paths.warnings())
    sent = await probe(lambda packet: packet.destination.endswith(".0"), paths)
    assert ([*paths.warnings()], sent.total()) == ([], 6 * 4)


@in_fake_time
async def test_silent_cluster_is_reported_without_health_endpoints_only_if_it_has_replied_before(probe):
    await probe(lambda _: False, paths := agent(endpoint=False))
    assert not any(paths.warnings())
    await probe(lambda _: True, paths)
    await probe(lambda _: False, paths)
    assert any(paths.warnings())


@in_fake_time
async def test_agents_spread_their_probes_over_the_nodes_of_a_remote_cluster(probe):
    sent = await probe(lambda _: True, *map(agent, range(1, 101)))
    assert sent.total() == 6 * 100
    assert max(sent.values()) <= 6 * 5

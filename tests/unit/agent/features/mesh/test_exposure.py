"""Tests that a large mesh's nodes are subscribed to if policy would take them for the world."""

import pytest

from cilia.contracts.identities import PREFIX_SCOPE, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.tables import BY_NAME, DNS_PROTOCOLS, PolicyEntry, PolicyKey, PrefixRow, SubjectKey
from cilia.model.policy.engine.mapstate import DENY
from services.agent.features.mesh.exposure import peers_allowed_more_than_nodes
from tests.fakes.clock import in_fake_time
from tests.unit.agent.features.mesh.agent import Agent, Machine, a_while, agent, mesh_service
from tests.unit.agent.features.mesh.rows import B1, C1, B, C
from tests.unit.agent.features.mesh.test_subscriptions import LARGE, heard

WORLD, NODE, CIDR = Identity(Reserved.WORLD_IPV4), Reserved.REMOTE_NODE, Identity(PREFIX_SCOPE + 1)
ALLOWED, DENIED = PolicyEntry(deny=False, precedence=100), PolicyEntry(deny=True, precedence=DENY)
NAMED = PolicyEntry(deny=False, precedence=100, names=(("a.test", 1),))


def to(peer: int, protocol: int = 0, port: int = 0, bits: int = 16) -> PolicyKey:
    return PolicyKey(True, Identity(peer), protocol, port, bits if port else 0)


def allow(ours: Agent, peer: int, sequence: int = 1) -> bool:
    ours.resolved.commit({SubjectKey(Identity(400), to(peer)): ALLOWED}, shard="400", sequence=sequence)
    return ours.peers.are_programmed(Identity(400))


@pytest.mark.parametrize(
    ("entries", "is_wider"),
    [
        ({to(0): ALLOWED}, False),
        ({to(0): ALLOWED, to(WORLD): DENIED}, False),
        ({to(WORLD, 6, 80): ALLOWED, to(NODE): ALLOWED}, False),
        ({to(WORLD, 6, 80): ALLOWED}, True),
        ({to(0): ALLOWED, to(NODE, 6, 22): DENIED}, True),
        ({to(WORLD, 6, 80, 15): ALLOWED, to(NODE, 6, 80): ALLOWED}, True),
        ({to(WORLD, 17, 53): ALLOWED, to(NODE, DNS_PROTOCOLS[17], 53): NAMED}, True),
        ({to(0, DNS_PROTOCOLS[17], 53): NAMED}, False),
        ({to(BY_NAME): NAMED}, True),
    ],
)
def test_agent_detects_policy_that_gives_world_more_access_than_nodes(
    entries: dict[PolicyKey, PolicyEntry], is_wider: bool
) -> None:
    assert bool(peers_allowed_more_than_nodes(entries, {WORLD})) == is_wider


@in_fake_time
async def test_agent_subscribes_only_to_remote_clusters_in_cidrs_allowed_by_policy() -> None:
    machine = Machine()
    async with mesh_service(machine, (B, C), B1, C1), agent(machine, mesh_nodes=LARGE) as ours:
        assert allow(ours, CIDR)
        await a_while()
        assert heard(machine) == []
        ours.prefixes.commit({"192.0.2.16/30": PrefixRow(CIDR)}, sequence=2)
        await a_while()
        assert heard(machine) == ["b"]
        assert not allow(ours, WORLD, sequence=3), "the policy must wait for the nodes of c"
        await a_while()
        assert ours.peers.are_programmed(Identity(400))
        assert heard(machine) == ["b", "c"]


@in_fake_time
async def test_remote_clusters_needed_by_policy_stay_subscribed_when_mesh_grows_large() -> None:
    machine = Machine()
    async with mesh_service(machine, (B,), B1, C1) as service, agent(machine, mesh_nodes=LARGE) as ours:
        allow(ours, WORLD)
        service.clusters.commit(6, {"c": C})
        await a_while()
        assert heard(machine) == ["b", "c"]

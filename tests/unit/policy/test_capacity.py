"""Tests that a change too large for a node's policy map is rejected before it is stored, without
side effects.
"""

import json
from collections.abc import Mapping

import pytest

from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.labels import parse_labels
from cilia.contracts.messages import ProblemCode
from cilia.contracts.tables import Endpoint, EndpointKey, PolicyObject
from cilia.model.policy.engine.options import Options
from cilia.model.policy.stored.identity_endpoints import EndpointEvent
from services.policy.changes.capacity import Admission
from services.policy.changes.errors import TooManyEntries
from services.policy.resolution.engine_lock import EngineLock
from services.policy.resolution.events import IdentityEvent, PolicyEvent
from services.policy.resolution.identity_nodes import IdentityNodes
from services.policy.resolution.parse_cache import ParseCache
from services.policy.resolution.resolver import EngineResolver
from tests.unit.policy.replica import execute_here

WEB, DB = Identity(300), Identity(301)
PEERS = tuple(Identity(1000 + number) for number in range(50))
NODES = {WEB: ("n1", "n2"), DB: ("n2",)}
PORTS = tuple(range(2000, 2400, 2))
OPEN = 1
"""Entry of the direction that nothing isolates."""
HOST = 1
"""The node's own entry, once ingress is isolated."""


def key(name: str) -> str:
    return f"CiliumNetworkPolicy/x/{name}"


def policy(name: str, app: str, ports: tuple[int, ...] = PORTS, peer: str = "peer") -> PolicyObject:
    numbers = [{"port": str(port), "protocol": "TCP"} for port in ports]
    rule = {
        "fromEndpoints": [{"matchLabels": {"role": peer}}],
        "toPorts": [{"ports": numbers[at : at + 40]} for at in range(0, len(numbers), 40)],
    }
    spec = {"endpointSelector": {"matchLabels": {"app": app}}, "ingress": [rule]}
    meta = {"name": name, "namespace": "x"}
    document = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": meta, "spec": spec}
    return PolicyObject("CiliumNetworkPolicy", "x", name, json.dumps(document))


@pytest.fixture
def resolver() -> EngineResolver:
    found = EngineResolver(ParseCache(), Options())
    namespace = "k8s:io.kubernetes.pod.namespace=x"
    found.load(
        [
            IdentityEvent(WEB, parse_labels(["k8s:app=web", namespace])),
            IdentityEvent(DB, parse_labels(["k8s:app=db", namespace])),
            *(IdentityEvent(each, parse_labels(["k8s:role=peer", f"k8s:n={each}", namespace])) for each in PEERS),
        ]
    )
    return found


@pytest.fixture
def identity_nodes() -> IdentityNodes:
    found = IdentityNodes()
    numbers = iter(range(1, 9))
    for identity, nodes in NODES.items():
        for node in nodes:
            endpoint = EndpointKey(NodeName(node), EndpointId(next(numbers)))
            found.apply_event(EndpointEvent(endpoint, Endpoint(endpoint.node, endpoint.id, identity, "10.0.0.1")))
    return found


def admission(resolver: EngineResolver, identity_nodes: IdentityNodes, **capacity: int) -> Admission:
    async def capacities(nodes: set[NodeName]) -> Mapping[NodeName, int]:
        return {node: capacity.get(node, 1000) for node in nodes}

    return Admission(resolver, EngineLock(execute_here), identity_nodes, capacities)


def states(resolver: EngineResolver) -> dict[str, object]:
    return {shard: dict(rows) for shard, rows in resolver.rows.items()}


async def test_peers_with_same_ports_need_one_policy_map_entry_each_plus_shared_ports(
    resolver: EngineResolver, identity_nodes: IdentityNodes
) -> None:
    (node,) = await admission(resolver, identity_nodes).admit({key("db"): policy("db", "db")})
    entries = OPEN + HOST + len(PEERS) + len(PORTS)
    assert node.node == "n2"
    assert node.entries == entries + 2 * OPEN
    assert node.peak == entries + 4 * OPEN


async def test_policy_map_usage_estimate_matches_actual_entries(
    resolver: EngineResolver, identity_nodes: IdentityNodes
) -> None:
    wanted = {key("web"): policy("web", "web"), key("db"): policy("db", "db", PORTS[:7])}
    found = await admission(resolver, identity_nodes).admit(wanted)
    resolver.apply_events([PolicyEvent(name, row) for name, row in wanted.items()])
    assert {each.node: each.entries for each in found} == {
        node: sum(len(resolver.rows[str(each)]) for each in identity_nodes.on(NodeName(node))) for node in ("n1", "n2")
    }


async def test_policy_map_overflow_error_names_policy_identity_node_and_counts(
    resolver: EngineResolver, identity_nodes: IdentityNodes
) -> None:
    wanted = {key("big"): policy("big", "web"), key("small"): policy("small", "web", (80,), peer="nobody")}
    with pytest.raises(TooManyEntries) as refused:
        await admission(resolver, identity_nodes, n2=250).admit(wanted)
    problem = refused.value.problem
    assert problem.code is ProblemCode.EXHAUSTED
    assert problem.field == key("big")
    assert problem.message == (
        f"{key('big')}: identity 300 needs 252 policy map entries; n2 would need 256 during the update and "
        "254 afterwards, but its map holds 250"
    )


async def test_policy_change_is_rejected_if_peak_usage_overflows_map(
    resolver: EngineResolver, identity_nodes: IdentityNodes
) -> None:
    resolver.apply_events([PolicyEvent(key("web"), policy("web", "web"))])
    with pytest.raises(TooManyEntries):
        await admission(resolver, identity_nodes, n1=400).admit({key("web"): policy("web", "web", PORTS[:-1])})


async def test_policy_deletion_gets_map_usage_estimate(resolver: EngineResolver, identity_nodes: IdentityNodes) -> None:
    resolver.apply_events([PolicyEvent(key("db"), policy("db", "db"))])
    (node,) = await admission(resolver, identity_nodes).admit({key("db"): None})
    assert node.entries == 4 * OPEN


async def test_policy_dry_run_leaves_resolver_state_unchanged(
    resolver: EngineResolver, identity_nodes: IdentityNodes
) -> None:
    resolver.apply_events([PolicyEvent(key("web"), policy("web", "web"))])
    before = states(resolver)
    sizes = {shard: resolver.size(Identity(int(shard))) for shard in resolver.rows}
    wanted = {key("web"): policy("web", "db", (1,)), key("new"): policy("new", "web", (80, 443))}
    await admission(resolver, identity_nodes).admit(wanted)
    assert states(resolver) == before
    assert sizes == {shard: len(rows) for shard, rows in resolver.rows.items()}
    difference = resolver.apply_events([PolicyEvent(name, row) for name, row in wanted.items()])
    mirror = {each: dict(rows) for each, rows in before.items()}  # type: ignore[call-overload]
    for each, entry in difference.rows.items():
        mirror[str(each.subject)].pop(each, None)
        if entry is not None:
            mirror[str(each.subject)][each] = entry
    assert mirror == states(resolver)

"""Tests that a remote cluster's addresses are accepted only within its networks, and never override
local ones.
"""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from cilia.abi.enums import IpcacheFlag
from cilia.contracts.identities import Reserved
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import Cluster
from cilia.contracts.tables import Node
from services.agent.base.address import Prefix, cidr_of, ipv4_to_int, prefix
from services.agent.core.ipcache.location import Location
from services.agent.features.mesh.claims import Kind, PrefixClaim, PrefixClaims
from services.agent.features.mesh.desired import location_of
from tests.unit.agent.features.mesh.rows import A2, B1, C1, ME, OF_B, OF_C, B, C, named

NODE = Reserved.REMOTE_NODE


def claims_of(*nodes: Node, clusters: tuple[Cluster, ...] = (B, C)) -> PrefixClaims:
    claims = PrefixClaims()
    claims.set_clusters(clusters)
    claims.feed_nodes(named(*nodes), ())
    return claims


def test_remote_cluster_networks_pod_cidrs_and_node_addresses_are_accepted() -> None:
    holding = claims_of(ME, B1, clusters=(B,)).holding
    assert {cidr_of(each): (claim.kind, claim.identity) for each, claim in holding.items()} == {
        "10.2.0.0/16": (Kind.NETWORK, OF_B),
        "fd00:2::/48": (Kind.NETWORK, OF_B),
        "10.2.1.0/24": (Kind.BLOCK, OF_B),
        "fd00:2:0:1::/64": (Kind.BLOCK, OF_B),
        "10.2.1.1/32": (Kind.GATEWAY, NODE),
        "fd00:2:0:1::1/128": (Kind.GATEWAY, NODE),
        "192.0.2.17/32": (Kind.TUNNEL, NODE),
        "2001:db8::17/128": (Kind.ADDRESS, NODE),
    }


THEFTS: dict[str, dict[str, Any]] = {
    "our block": {"pod_cidrs": ("10.1.2.0/24",)},
    "a part of our block": {"pod_cidrs": ("10.1.2.128/25",)},
    "a third cluster's block": {"pod_cidrs": ("10.2.1.0/24",)},
    "a third cluster's free addresses": {"pod_cidrs": ("10.2.9.0/24",)},
    "the world": {"pod_cidrs": ("0.0.0.0/0", "::/0")},
    "more than its network": {"pod_cidrs": ("10.2.0.0/15",)},
    "our node's addresses": {"addresses": ("192.0.2.2", "198.51.100.2")},
    "our pod's address": {"addresses": ("10.1.2.7", "::ffff:10.1.1.7")},
    "a third cluster's pod's address": {"addresses": ("10.2.1.7", "10.2.1.1")},
    "a third cluster's node": {"addresses": ("192.0.2.17",)},
}


@pytest.mark.parametrize("fields", THEFTS.values(), ids=THEFTS)
def test_remote_node_cannot_claim_addresses_of_other_clusters(fields: dict[str, Any]) -> None:
    """A remote node cannot claim the addresses of the local cluster or of a third cluster."""
    modest = replace(C1, pod_cidrs=())
    expected = claims_of(ME, A2, B1, modest).holding
    holding = claims_of(ME, A2, B1, replace(modest, **fields)).holding
    assert {each: claim[:2] for each, claim in holding.items()} == {each: claim[:2] for each, claim in expected.items()}
    assert holding[prefix("192.0.2.17")].node == B1


@pytest.mark.parametrize("victim", [A2, B1], ids=["ours", "a third cluster's"])
def test_node_claiming_another_nodes_address_gets_no_tunnel_endpoint(victim: Node) -> None:
    liar = replace(C1, ipv4=victim.ipv4, addresses=(C1.ipv4,))
    claim = claims_of(ME, liar, victim).holding[prefix(C1.ipv4)]
    assert location_of(claim, tunnels=True) == Location(NODE, 0, IpcacheFlag.FOREIGN | IpcacheFlag.ROUTED)
    alone = claims_of(ME, liar).holding[prefix(C1.ipv4)]
    assert location_of(alone, tunnels=True).tunnel == ipv4_to_int(victim.ipv4)


@pytest.mark.parametrize(
    "fields",
    [
        {"ipv4": "fd00::1"},
        {"ipv4": ""},
        {"ipv6": "192.0.2.9"},
        {"ipv6": "fd00::1%eth0"},
        {"pod_cidrs": ("10.3.1.7/24",)},
        {"pod_cidrs": ("10.3.1.7/32",)},
        {"addresses": ("nowhere",)},
    ],
    ids=str,
)
def test_invalid_remote_cluster_node_is_skipped_without_affecting_others(fields: dict[str, Any]) -> None:
    assert claims_of(B1, replace(C1, **fields)).holding == claims_of(B1).holding


def test_local_pod_cidr_overrides_overlapping_remote_cluster_cidr() -> None:
    claims = claims_of(ME, C1)
    claims.take_changes()
    claims.feed_nodes(named(replace(A2, pod_cidrs=("10.3.0.0/22",))), ())
    assert claims.take_changes() == {prefix("10.3.1.0/24"): None, prefix("10.3.1.1"): None}
    claims.feed_nodes({}, [A2.name])
    assert claims.take_changes()[prefix("10.3.1.0/24")] == PrefixClaim(Kind.BLOCK, OF_C, C1)


ADDRESSES = st.sampled_from(["192.0.2.1", "192.0.2.2", "192.0.2.3", "10.2.1.1", "10.3.1.9"])
BLOCKS = st.sampled_from(["10.2.0.0/16", "10.2.1.0/24", "10.2.1.0/25", "10.3.1.0/24", "10.4.0.0/24"])
NAMES = st.sampled_from([NodeName(name) for name in ("n1", "n2", "b/n1", "b/n2", "c/n1")])
ROWS = st.builds(
    Node,
    NAMES,
    ADDRESSES,
    pod_cidrs=st.lists(BLOCKS, max_size=2, unique=True).map(tuple),
    addresses=st.lists(ADDRESSES, max_size=2).map(tuple),
)
CLUSTERS = st.sampled_from(
    [
        (),
        (B,),
        (B, C),
        (replace(B, cluster_id=9), C),
        (replace(B, pod_networks=("10.2.0.0/16", "10.4.0.0/16")), C),
        (replace(C, pod_networks=B.pod_networks),),
    ]
)


@settings(max_examples=150)
@given(st.lists(ROWS | NAMES | CLUSTERS, max_size=12))
def test_incrementally_updated_remote_cluster_addresses_equal_full_recomputation(
    history: list[Node | NodeName | tuple[Cluster, ...]],
) -> None:
    claims, nodes, told = PrefixClaims(), dict[NodeName, Node](), dict[Prefix, PrefixClaim | None]()
    clusters: tuple[Cluster, ...] = ()
    for step in history:
        if isinstance(step, Node):
            nodes[step.name] = step
            claims.feed_nodes(named(step), ())
        elif isinstance(step, tuple):
            claims.set_clusters(clusters := step)
        else:
            nodes.pop(step, None)
            claims.feed_nodes({}, [step])
        told |= claims.take_changes()
    anew = claims_of(*reversed(nodes.values()), clusters=clusters)
    assert {each: claim for each, claim in told.items() if claim} == anew.holding

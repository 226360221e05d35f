"""Tests that a suggested policy allows the requested flow and no other."""

from itertools import product
from typing import Any

import pytest
import yaml
from msgspec import convert

from cilia.contracts.explanations import PeerSelector
from cilia.contracts.protocols import IpProtocol
from cilia.model.policy.explain.flow_ends import resolve_end
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.suggestion import allow_policy
from cilia.model.policy.simulate.cluster import DescribedCluster, build_cluster
from cilia.model.policy.simulate.description import Description

Json = Any
PODS: Json = [
    {"namespace": "shop", "name": "db", "labels": {"app": "db"}},
    {"namespace": "shop", "name": "web", "labels": {"app": "web", "role": "client"}},
    {"namespace": "lab", "name": "web", "labels": {"app": "web", "role": "client"}},
]
NODES: Json = [{"name": "near", "labels": {"zone": "a"}}, {"name": "away", "labels": {"zone": "b"}}]
ISOLATED: Json = {
    "apiVersion": "cilium.io/v2",
    "kind": "CiliumNetworkPolicy",
    "metadata": {"name": "isolated", "namespace": "shop"},
    "spec": {"endpointSelector": {"matchLabels": {"app": "db"}}, "ingress": [{}], "egress": [{}]},
}
SUBJECT = "shop/db"
PEERS = ("shop/web", "lab/web", "192.0.2.1", "2001:db8::1", "away", "remote-node", "ingress", "world", "health")
PACKETS = (
    Packet(IpProtocol.TCP, 80),
    Packet(IpProtocol.UDP, 53),
    Packet(IpProtocol.SCTP, 9),
    Packet(IpProtocol.ICMP, 8),
    Packet(IpProtocol.ICMPV6, 128),
    Packet(IpProtocol.GRE, 0),
)
INCLUDED = {"world": ("192.0.2.1", "2001:db8::1"), "remote-node": ("away",)}
"""Peers that are others, too."""
UNNAMED = (Packet(IpProtocol.TCP, 0), Packet(IpProtocol.ICMP, 0), Packet(99, 0))
"""Packets for which the language has no words."""


def build(*policies: Json) -> DescribedCluster:
    described = {"pods": PODS, "nodes": NODES, "policies": [ISOLATED, *policies]}
    return build_cluster(convert(described, Description))


CLOSED = build()


def passing(cluster: DescribedCluster, *, egress: bool) -> set[tuple[str, Packet]]:
    """Return what passes between the subject and each peer, by the map states."""
    subject = cluster.find(SUBJECT)
    found = set()
    for name, packet in product(PEERS, PACKETS):
        ends = (subject, cluster.find(name)) if egress else (cluster.find(name), subject)
        verdict = cluster.evaluate(*ends, protocol=packet.protocol, port=packet.port)
        side = verdict.egress if egress else verdict.ingress
        assert side is not None
        if side.allowed:
            found.add((name, packet))
    return found


def suggest(peer: str, packet: Packet, *, egress: bool) -> str:
    own, other = (resolve_end(CLOSED.engine, PeerSelector(name), CLOSED) for name in (SUBJECT, peer))
    return allow_policy(own, other, packet, egress=egress)


@pytest.mark.parametrize("egress", [False, True])
@pytest.mark.parametrize("peer", PEERS)
def test_suggested_policy_allows_only_requested_flow(peer: str, egress: bool) -> None:
    assert passing(CLOSED, egress=egress) == set()
    for packet in PACKETS:
        opened = passing(build(yaml.safe_load(suggest(peer, packet, egress=egress))), egress=egress)
        is_wrapped = egress and peer in ("away", "remote-node") and packet.protocol == IpProtocol.GRE
        assert {each for name, each in opened if name == peer} == (set() if is_wrapped else {packet})
        assert {name for name, _ in opened} <= {peer, *INCLUDED.get(peer, ())}


@pytest.mark.parametrize("packet", UNNAMED, ids=str)
def test_no_policy_is_suggested_for_flow_that_no_rule_can_express(packet: Packet) -> None:
    assert suggest("shop/web", packet, egress=False) == ""


def test_suggested_policy_has_pod_namespace_and_descriptive_name() -> None:
    made = yaml.safe_load(suggest("lab/web", PACKETS[0], egress=True))
    assert made["metadata"] == {"name": "allow-web-egress-80-tcp-18c5198f", "namespace": "shop"}
    assert made["spec"]["enableDefaultDeny"] == {"egress": False}

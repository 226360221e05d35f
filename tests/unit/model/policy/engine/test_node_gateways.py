"""Tests that ingress CIDRs match a node's gateway address as they match the node's own address."""

from ipaddress import ip_network

import pytest

from cilia.contracts.explanations import PeerSelector
from cilia.contracts.flows import RecordedPeer
from cilia.contracts.identities import node_range
from cilia.contracts.labels import canonical, workload
from cilia.contracts.node_addresses import AddressLabels
from cilia.contracts.tables import Node
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import IdentityPut, PolicyPut
from cilia.model.policy.engine.node_criteria import REMOTE_NODE, NodeCriteria, criteria_of
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.explain.flow_ends import resolve_ends
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.stored.directory import ClusterDirectory

OWN, GATEWAY = ip_network("192.0.2.1"), ip_network("10.0.1.1")
POD, NODE, POD_LABELS = 256, node_range()[1], workload("shop", {}, {})
BLOCK = """{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p, namespace: shop},
 spec: {podSelector: {}, ingress: [{from: [{ipBlock: {%s}}]}], egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24}}]}]}}"""
CILIUM = """{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: p, namespace: shop},
 spec: {endpointSelector: {}, %s}}
---
{apiVersion: cilium.io/v2, kind: CiliumCIDRGroup, metadata: {name: nodes}, spec: {externalCIDRs: [192.0.2.0/24]}}"""


def verdicts(text, address, *, cidrs_match_nodes=True, egress=False):
    """Return the verdicts of a recorded flow, and of the policy map in both orders of events."""
    policies = [each.policy for each in parse_policies(text)]
    criteria = NodeCriteria(cidrs_match_nodes=cidrs_match_nodes)
    for policy in policies:
        criteria.put(policy.key, criteria_of(policy))
    labels = criteria.labels_of(address, {}, is_api_server=False, underlay=OWN)[0] | {REMOTE_NODE}
    ends = [RecordedPeer(tuple(map(str, each))) for each in (labels, POD_LABELS)]
    found = {FlowEvaluator(policies).evaluate(*ends[:: -1 if egress else 1], Packet(6, 80)).allowed}
    events = [IdentityPut(POD, POD_LABELS), IdentityPut(NODE, labels), *map(PolicyPut, policies)]
    for order in (events, events[::-1]):
        engine = Engine()
        for event in order:
            engine.apply([event])
        found.add(StateLookup(engine.map_state(POD)).decide(NODE, egress=egress, protocol=6, port=80).allowed)
    return found


@pytest.mark.parametrize(
    ("template", "rule", "is_allowed"),
    [
        (BLOCK, "cidr: 192.0.2.0/24", True),
        (BLOCK, "cidr: 192.0.2.2/32", False),
        (BLOCK, "cidr: '::/0'", False),
        (BLOCK, "cidr: 192.0.2.0/24, except: [192.0.2.1/32]", False),
        (BLOCK, "cidr: 0.0.0.0/0, except: [192.0.2.0/24]", False),
        (BLOCK, "cidr: 0.0.0.0/0, except: [10.0.0.0/16]", True),
        (CILIUM, "ingress: [{fromCIDR: [192.0.2.0/24]}]", True),
        (CILIUM, "ingress: [{fromCIDRSet: [{cidr: 0.0.0.0/0, except: [192.0.2.0/24]}]}]", False),
        (CILIUM, "ingress: [{fromCIDRSet: [{cidrGroupRef: nodes}]}]", True),
        (CILIUM, "ingress: [{fromCIDRSet: [{cidrGroupRef: nodes, except: [192.0.2.1/32]}]}]", False),
        (CILIUM, "ingress: [{fromEntities: [all]}], ingressDeny: [{fromCIDR: [192.0.2.0/24]}]", False),
    ],
    ids=lambda value: "" if value in (BLOCK, CILIUM) else None,
)
def test_gateway_gets_the_ingress_verdict_of_its_nodes_address(template, rule, is_allowed):
    assert verdicts(template % rule, GATEWAY) == verdicts(template % rule, OWN) == {is_allowed}


def test_only_an_ip_block_matches_a_gateway_without_the_match_mode():
    assert verdicts(BLOCK % "cidr: 192.0.2.0/24", GATEWAY, cidrs_match_nodes=False) == {True}
    both = BLOCK % "cidr: 192.0.2.2/32" + "\n---\n" + CILIUM % "ingress: [{fromCIDR: [192.0.2.0/24]}]"
    assert verdicts(both, GATEWAY, cidrs_match_nodes=False) == {False}


def test_ip_block_of_the_pod_network_admits_a_gateway():
    assert verdicts(BLOCK % "cidr: 10.0.0.0/16", GATEWAY) == {True}


def test_egress_ip_block_of_the_nodes_does_not_open_their_gateways():
    text = BLOCK % "cidr: 192.0.2.0/24"
    assert (verdicts(text, OWN, egress=True), verdicts(text, GATEWAY, egress=True)) == ({True}, {False})


@pytest.mark.parametrize(("routing", "keeps"), [("vxlan:8472", False), ("vxlan:8472", True), ("native", False)])
def test_explain_uses_the_gateway_of_a_named_node_only_as_the_source_in_a_tunnel(routing, keeps):
    labels, engine = frozenset({REMOTE_NODE, REMOTE_NODE._replace(source="node-cidr", key="10.0.0.0/16")}), Engine()
    engine.apply([IdentityPut(POD, POD_LABELS), IdentityPut(NODE, labels)])
    row = Node("n1", "192.0.2.1", pod_cidrs=("10.0.1.0/24",), routing=routing, keeps_pod_addresses=keeps)
    directory = ClusterDirectory((), [row], engine.labels, addresses={str(GATEWAY): AddressLabels(canonical(labels))})
    node, pod = PeerSelector(name="n1"), PeerSelector(name=str(POD))
    assert (resolve_ends(engine, node, pod, directory)[0].peer.identity == NODE) is (routing != "native" and not keeps)
    assert resolve_ends(engine, pod, node, directory)[1].peer.identity != NODE

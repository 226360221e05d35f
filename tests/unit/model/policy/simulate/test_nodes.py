"""Nodes and API servers as peers: map entries, explanations and recorded flows must agree."""

import pytest

from cilia.contracts.explanations import ExplainFlow, PeerSelector
from cilia.contracts.flows import RecordedPeer
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.tables import Endpoint, EndpointKey, IdentityRow, Node, PolicyObject, PrefixRow
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import resolve_ends
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.simulate.cluster import DescribedCluster, build_cluster
from cilia.model.policy.simulate.description import BadDescription, read_description
from cilia.model.policy.stored.state import StoredState

OWN, OWN6, SECOND, THIRD, OUTSIDE = "192.0.2.1", "2001:db8::1", "192.0.2.2", "192.0.2.3", "203.0.113.9"
PEERS = {OWN, OWN6, SECOND, THIRD, OUTSIDE}
CLUSTER = f"""
dual_stack: true
pods: [{{name: client, node: n1}}]
nodes:
- {{name: n1, addresses: [{OWN}, "{OWN6}"]}}
- {{name: n2, addresses: [{SECOND}], labels: {{rack: a}}}}
- {{name: n3, addresses: [{THIRD}]}}
"""
CILIUM = "{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: p}, spec: {endpointSelector: {}, %s}}"
KUBERNETES = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: p}, spec: {podSelector: {}, %s}}"


def recorded(cluster: DescribedCluster, name: str) -> RecordedPeer:
    party = cluster.find(name)
    identity = party.host if party.host and party.node == "n1" else party.identity
    return RecordedPeer(tuple(sorted(map(str, cluster.engine.labels[identity]))), address=name if party.address else "")


def allowed(policy: str, settings: str = "", *, egress: bool = True) -> set[str]:
    cluster, found = build_cluster(read_description(CLUSTER + settings, "test"), more_policies=policy), set()
    for peer in PEERS:
        one, other = ("default/client", peer) if egress else (peer, "default/client")
        verdict = cluster.evaluate(cluster.find(one), cluster.find(other), protocol=6, port=443).allowed
        parties = resolve_ends(cluster.engine, PeerSelector(name=one), PeerSelector(name=other), cluster)
        assert Evaluator(cluster.engine).evaluate(*parties, Packet(6, 443)).allowed == verdict, peer
        ends = recorded(cluster, one), recorded(cluster, other)
        assert FlowEvaluator(cluster.policies.values()).evaluate(*ends, Packet(6, 443)).allowed == verdict, peer
        found |= {peer} if verdict else set()
    return found


@pytest.mark.parametrize(("server", "entity"), [(OWN, "host"), (SECOND, "remote-node"), (OUTSIDE, "world")])
def test_kube_apiserver_entity_matches_only_api_servers(server: str, entity: str) -> None:
    settings, members = f"kube_apiserver_addresses: [{server}]", {OWN, OWN6} if server == OWN else {server}
    assert allowed(CILIUM % "egress: [{toEntities: [kube-apiserver]}]", settings) == members
    assert allowed(CILIUM % "ingress: [{fromEntities: [kube-apiserver]}]", settings, egress=False) == members | {
        OWN,
        OWN6,
    }
    for wider in (entity, "cluster"):
        assert allowed(CILIUM % f"egress: [{{toEntities: [{wider}]}}]", settings) >= members
    for side, field in (("egress", "toEntities"), ("ingress", "fromEntities")):
        denial = CILIUM % f"{side}: [{{{field}: [all]}}], {side}Deny: [{{{field}: [kube-apiserver]}}]"
        assert allowed(denial, settings, egress=side == "egress") == PEERS - members


@pytest.mark.parametrize(
    ("block", "covered"),
    [
        ("{cidr: 0.0.0.0/0}", PEERS - {OWN6}),
        ("{cidr: '::/0'}", {OWN6}),
        ("{cidr: 192.0.2.1/32}", {OWN}),
        ("{cidr: 192.0.2.0/24, except: [192.0.2.1/32]}", {SECOND, THIRD}),
        ("{cidr: 0.0.0.0/0, except: [192.0.2.2/31]}", {OWN, OUTSIDE}),
    ],
)
def test_node_ips_match_ipblock_always_but_cidrset_only_with_cidr_match_mode(block: str, covered: set[str]) -> None:
    assert allowed(KUBERNETES % f"egress: [{{to: [{{ipBlock: {block}}}]}}]") == covered
    ingress = KUBERNETES % f"ingress: [{{from: [{{ipBlock: {block}}}]}}]"
    assert allowed(ingress, egress=False) == covered | {OWN, OWN6}
    cidr_set = CILIUM % f"egress: [{{toCIDRSet: [{block}]}}]"
    assert allowed(f"{cidr_set}\n---\n{ingress}") == covered & {OUTSIDE}
    assert allowed(cidr_set, "policy_cidr_match_mode: nodes") == covered


@pytest.mark.parametrize(
    ("condition", "selected"),
    [("In, values: [n1, n2]", {SECOND}), ("NotIn, values: [n2]", {THIRD}), ("Exists", {SECOND, THIRD})],
)
def test_policy_node_selectors_match_the_host_name_of_other_nodes(condition: str, selected: set[str]) -> None:
    selector = f"{{matchExpressions: [{{key: kubernetes.io/hostname, operator: {condition}}}]}}"
    assert allowed(CILIUM % f"egress: [{{toNodes: [{selector}]}}]") == selected


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("pods: [{name: a, node: n9}]", "node 'n9' of pod default/a"),
        ("kube_apiserver_addresses: [api]", "kube_apiserver_addresses: 'api'"),
        ("policy_cidr_match_mode: pods", "'pods'.*policy_cidr_match_mode"),
    ],
)
def test_invalid_simulated_cluster_file_error_names_field_and_value(text: str, reason: str) -> None:
    with pytest.raises(BadDescription, match=reason):
        build_cluster(read_description(text, "test"))


@pytest.mark.parametrize("server", [OWN, SECOND, OUTSIDE])
def test_historical_policy_verdict_uses_cidr_identities_stored_at_that_time(server: str) -> None:
    (policy,) = parse_policies(text := CILIUM % "egress: [{toEntities: [kube-apiserver]}]")
    description = read_description(f"{CLUSTER}kube_apiserver_addresses: [{server}]", "test")
    cluster = build_cluster(description, more_policies=text)
    pod = Endpoint(NodeName("n1"), EndpointId(1), cluster.find("client").identity, "", "", "default", "client")
    party = cluster.find(server)
    state = StoredState(
        {policy.key: PolicyObject("CiliumNetworkPolicy", "default", "p", policy.document)},
        {number: IdentityRow(tuple(map(str, labels))) for number, labels in cluster.engine.labels.items()},
        {EndpointKey(pod.node, pod.id): pod},
        {NodeName(each.name): Node(NodeName(each.name), each.addresses[0]) for each in description.nodes},
        {f"{server}/32": PrefixRow(party.identity, party.host or Identity(0), is_api_server=True)},
    )
    flows = {peer: ExplainFlow(PeerSelector("default/client"), PeerSelector(peer), "443/TCP") for peer in PEERS}
    assert {peer for peer, flow in flows.items() if state.explain(flow, cluster.engine.options).allowed} == {server}

"""Docker networks isolate containers in map entries, explanations and name visibility alike."""

import json
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.explanations import ExplainFlow, PeerSelector
from cilia.contracts.flows import RecordedPeer
from cilia.contracts.gateway_labels import replica_labels
from cilia.contracts.identities import Reserved
from cilia.contracts.labels import NAMESPACE, BadLabel, parse_labels, workload
from cilia.contracts.networks import NETWORK_PREFIX, JoinedNetwork, NetworkMembership, is_network_key
from cilia.contracts.pod_names import find_membership_problem
from cilia.contracts.tables import NETWORK_MARK
from cilia.model.dns.views import View
from cilia.model.label_filter import read_label_filter
from cilia.model.policy.engine.clusters import cluster_label
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import IdentityPut, IdentityRemoved, ModeSet, PolicyPut
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.explanation import explain_flow
from cilia.model.policy.explain.flow_ends import end_of_identity
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.observed.proposal import selection_of
from cilia.model.policy.stored.directory import ClusterDirectory

FRONT, BACK = JoinedNetwork("front"), JoinedNetwork("back")
VAULT, OWN = JoinedNetwork("vault", is_internal=True), JoinedNetwork("own", is_isolated=True)
MEMBERSHIPS = st.builds(
    NetworkMembership,
    st.lists(st.sampled_from([FRONT, BACK, VAULT, OWN]), min_size=1, max_size=2, unique=True).map(tuple),
    st.sampled_from(["shop", "blog", ""]),
    st.booleans(),
)
HTTP = [{"ports": [{"port": "80", "protocol": "TCP"}], "rules": {"http": [{}]}}]
RULES = [
    {"ingress": [{"fromEntities": ["all"]}], "egress": [{"toEntities": ["all"]}]},
    {"ingress": [{"fromEntities": ["cluster"]}], "egress": [{"toEntities": ["cluster"]}]},
    {"ingressDeny": [{"fromEntities": ["all"]}], "egressDeny": [{"toEndpoints": [{}]}]},
    {"ingress": [{"toPorts": HTTP}], "egress": [{"toEndpoints": [{}], "toPorts": HTTP}]},
]
POD, UNKNOWN_REMOTE, REMOTE = 299, 70_000, 70_001
OUTSIDE = (Reserved.WORLD_IPV4, Reserved.WORLD_IPV6, Reserved.REMOTE_NODE)


def labels_of(membership=None):
    return workload("x", {"app": "a"}) | parse_labels(membership.labels if membership else ())


def policy(rules):
    head = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy"}
    body = {"metadata": {"name": f"p{RULES.index(rules)}", "namespace": "x"}, "spec": {"endpointSelector": {}, **rules}}
    return PolicyPut(parse_policies(json.dumps(head | body), source="test")[0].policy)


def separates(own, peer, other):
    if peer == Reserved.HOST or (other and set(own.networks) & set(other.networks)):
        return False
    if own.networks == (VAULT,) or (set(own.networks) <= {VAULT, OWN} and peer not in OUTSIDE):
        return True
    return bool(other) and own.is_segmented and own.project == other.project != ""


def decide(engine, subject, peer, egress):
    lookup = StateLookup(
        engine.map_state(subject), dict.fromkeys((REMOTE, UNKNOWN_REMOTE), UNKNOWN_REMOTE).get, engine.map_state
    )
    return lookup.decide(peer, egress=egress, protocol=6, port=80)


@settings(max_examples=60, deadline=None)
@given(
    st.lists(st.tuples(st.integers(300, 303), MEMBERSHIPS), min_size=3, max_size=6),
    st.lists(st.sampled_from(RULES), max_size=2),
    st.builds(ModeSet, st.sampled_from(Mode), st.booleans()),
)
def test_networks_deny_separated_peers_in_every_mode_and_change_no_other_verdict(steps, rules, mode):
    engine, plain, members, west = Engine(), Engine(), dict(steps), frozenset({cluster_label("west")})
    others = {POD: labels_of(), UNKNOWN_REMOTE: west, REMOTE: west | labels_of(steps[0][1])}
    for each in (engine, plain):
        each.apply([mode, *map(policy, rules), *map(IdentityPut, others, others.values())])
    for identity, membership in steps:
        engine.apply([IdentityPut(identity, labels_of(membership))])
        plain.apply([IdentityPut(identity, labels_of())])
    evaluator = Evaluator(engine)
    for subject, peer, egress in product(members, (*members, *others, *OUTSIDE, Reserved.HOST), (False, True)):
        is_separated = separates(members[subject], peer, members.get(peer))
        verdict = decide(engine, subject, peer, egress)
        assert verdict.allowed == (not is_separated and decide(plain, subject, peer, egress).allowed)
        ends = (end_of_identity(engine, each, "") for each in (subject, peer))
        side = evaluator.evaluate_side(*ends, Packet(6, 80), egress=egress)
        assert (side.allowed, any(is_network_key(each.policy) for each in side.rules)) == (
            verdict.allowed,
            is_separated,
        )
    for subject, membership in members.items():
        assert engine.size(subject) == len(engine.map_state(subject))
        assert (NETWORK_MARK in engine.map_state(subject)) == bool(membership.isolation)
    assert engine.policies == plain.policies
    engine.apply(map(IdentityRemoved, members))
    assert not engine.networks.keys


@given(MEMBERSHIPS, MEMBERSHIPS)
def test_names_are_hidden_exactly_between_separated_containers(one, other):
    is_hidden = View.of(one).needs_network(View.of(other)) and set(one.networks).isdisjoint(other.networks)
    assert is_hidden == (separates(one, 300, other) or separates(other, 300, one))


@pytest.mark.parametrize(("network", "is_allowed"), [(OWN, True), (VAULT, False)])
def test_gateway_reaches_container_unless_its_networks_are_internal(network, is_allowed):
    engine = Engine()
    engine.apply(
        [IdentityPut(POD, replica_labels("x/web")), IdentityPut(300, labels_of(NetworkMembership((network,))))]
    )
    assert decide(engine, 300, POD, False).allowed == is_allowed


def test_project_with_one_network_gets_same_entries_as_plain_pod():
    engine = Engine()
    engine.apply([IdentityPut(POD, labels_of()), IdentityPut(300, labels_of(NetworkMembership((FRONT,), "shop")))])
    assert engine.map_state(300) == engine.map_state(POD)


def test_network_labels_pass_every_label_filter_but_stay_out_of_generated_policies():
    membership = NetworkMembership((JoinedNetwork("a;b=c/d"),), "shop", is_segmented=True)
    labels = labels_of(membership)
    assert read_label_filter(["!.*"]).identity_labels(labels) == parse_labels([*membership.labels, f"{NAMESPACE}=x"])
    assert selection_of(RecordedPeer(labels=tuple(map(str, labels))), True) == ("x", (("app", "a"),))


def test_workload_cannot_set_network_label():
    with pytest.raises(BadLabel, match="reserved"):
        workload("x", {f"{NETWORK_PREFIX}back": "true"})


@pytest.mark.parametrize("networks", [(), (FRONT, FRONT), (JoinedNetwork(""),), (JoinedNetwork("a", ("no name",)),)])
def test_invalid_network_membership_is_reported(networks):
    assert find_membership_problem(NetworkMembership(networks))


def test_explanation_by_labels_uses_networks_of_matching_containers():
    engine = Engine()
    for identity, network in ((300, FRONT), (301, BACK)):
        labels = parse_labels(NetworkMembership((network,), "shop", is_segmented=True).labels)
        engine.apply([IdentityPut(identity, workload("x", {"app": network.name}) | labels)])
    ends = (PeerSelector(namespace="x", labels=(f"app={each}",)) for each in ("front", "back"))
    side = explain_flow(engine, ExplainFlow(*ends, "80"), ClusterDirectory((), (), engine.labels)).egress
    assert (side.allowed, side.rules[0].policy, side.suggestion) == (False, "DockerNetwork/shop/front", "")

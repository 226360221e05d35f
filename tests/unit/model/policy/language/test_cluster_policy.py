"""Tests that an invalid ClusterNetworkPolicy is refused by field, and otherwise fails closed."""

import json
import re

import pytest

from cilia.contracts.tables import PolicyObject
from cilia.manifests.errors import BadPolicy
from cilia.model.policy.engine.rules import Action, Tier
from cilia.model.policy.language.manifests import PolicyManifests
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.reduction.outline import outline_of
from cilia.model.policy.stored.recovery import load_policy
from laboratory.cluster_policies import ALL_ADDRESSES, ALL_PODS, KIND, cluster_policy, egress, ingress, pods, port
from tests.unit.model.policy.explain.test_tiers import NAMES, build, explain

KEY = f"{KIND}//a"
RANGE = {"udp": {"destinationPort": {"range": {"start": 9, "end": 9}}}}


def recover(document):
    return load_policy(PolicyObject(KIND, "", "a", document)).policy.specs[0]


@pytest.mark.parametrize(
    ("rule", "fields", "words"),
    [
        (ingress("Allow", ALL_PODS), {}, "ingress[0].action: 'Allow'"),
        (ingress("MayPass", ALL_PODS), {}, "must be one of Accept, Deny, Pass"),
        (ingress("Pass", {}), {}, "needs exactly one of namespaces, pods"),
        (ingress("Deny", ALL_ADDRESSES), {}, "from[0].networks"),
        (ingress("Pass", pods("w b")), {}, "is not a valid label value"),
        (ingress("Deny", ALL_PODS) | {"protocols": []}, {}, "must not be empty"),
        (ingress("Deny", ALL_PODS, *map(port, range(70, 96))), {}, "at most 25"),
        (egress("Deny", NAMES), {}, "cannot be used with the action Deny"),
        (egress("Deny", {"domainNames": ["a*.org"]}), {}, "domainNames[0]: 'a*.org'"),
        (egress("Deny", {"networks": ["10.0.0.2"]}), {}, "must be a CIDR"),
        (egress("Deny", ALL_ADDRESSES, {"destinationNamedPort": "web"}), {}, "only pods have named ports"),
        (egress("Deny", ALL_PODS, RANGE), {}, "must be greater than start 9"),
        (egress("Pass", ALL_PODS), {"priority": 1001}, "must be 0 to 1000"),
        (egress("Pass", ALL_PODS), {"tier": "Tenant"}, "spec.tier: 'Tenant'"),
        (egress("Pass", ALL_PODS), {"subject": pods("w b")}, "spec.subject"),
        (egress("Accept", ALL_PODS), {"egres": [egress("Deny", ALL_PODS)]}, "did you mean egress?"),
    ],
)
def test_invalid_policy_is_refused_and_each_stand_in_denies(rule, fields, words):
    source = cluster_policy("a", rule, **fields)
    with pytest.raises(BadPolicy, match=re.escape(words)):
        parse_policies(json.dumps(source))
    outline = outline_of(KEY, source, has_previous=False)
    for chosen in zip(*outline.rules, strict=True):
        stand_in = json.loads(outline.write(chosen))
        assert stand_in["metadata"]["annotations"]["cilia.io/left-out"]
        assert not explain(build(stand_in)).allowed


def test_unknown_peer_makes_accept_match_nothing_and_pass_deny_everything():
    rules = ingress("Accept", {"future": {}}), ingress("Accept", pods("web")), ingress("Pass", {}, port(1))
    nothing, kept, denial = recover(json.dumps(cluster_policy("a", *rules))).rules
    assert (nothing.peers, kept.action, len(kept.peers)) == ((), Action.ACCEPT, 1)
    assert (denial.action, denial.peers, denial.ports, denial.path) == (Action.DENY, None, None, "spec.ingress[2]")


def test_damaged_stored_policy_denies_before_all_others():
    spec = recover("{")
    assert (spec.tier, spec.priority) == (Tier.ADMIN, 0)
    assert [(rule.egress, rule.deny, rule.peers) for rule in spec.rules] == [(False, True, None), (True, True, None)]


def mutations(value, wrong):
    yield wrong
    if isinstance(value, dict):
        yield from ({**value, key: each} for key in value for each in mutations(value[key], wrong))
    elif isinstance(value, list):
        yield from ([each] for item in value for each in mutations(item, wrong))


def test_any_wrong_value_leaves_a_readable_stand_in():
    peers = (pods("web"), {"nodes": {}}, ALL_ADDRESSES, NAMES)
    source = cluster_policy("a", *(egress("Pass", each, port(80)) for each in peers))
    for spec in (each for wrong in (None, "?", [], {}, [None]) for each in mutations(source["spec"], wrong)):
        assert recover(json.dumps(source | {"spec": spec})).tier is Tier.ADMIN


def test_older_kinds_are_refused_by_name_and_similar_foreign_kinds_are_skipped():
    manifests = PolicyManifests()
    for kind in ("AdminNetworkPolicy", "BaselineAdminNetworkPolicy", "ClusterNetwork", "ClusterRole"):
        manifests.read("file", f"kind: {kind}")
    assert ["convert it to a ClusterNetworkPolicy" in str(each) for each in manifests.errors] == [True, True]
    assert len(manifests.skipped) == 2

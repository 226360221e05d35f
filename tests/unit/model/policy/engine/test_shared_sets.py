"""Subjects that allow all pods and deny some share one set of the other identities."""

import pytest

from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import is_member
from cilia.model.policy.engine import groups
from cilia.model.policy.engine.events import IdentityPut, IdentityRemoved, PolicyRemoved
from cilia.model.policy.engine.verdict import StateLookup
from services.agent.core.policy.peers import RESERVED_PODS, distinguished_peers
from tests.unit.model.policy.engine.test_engine import DB, OTHER, WEB, app, engine_with, policy

NEW = Identity(9000)


def clusterwide(section, selector, name, subjects="{}", ports="[]"):
    side = "to" if section.startswith("egress") else "from"
    spec = f"endpointSelector: {subjects}, {section}: [{{{side}Endpoints: [{selector}], toPorts: {ports}}}]"
    return policy(spec, name, "CiliumClusterwideNetworkPolicy")


def denial(direction="ingress", namespace="y", **more):
    selector = f"{{matchLabels: {{io.kubernetes.pod.namespace: {namespace}}}}}"
    return clusterwide(f"{direction}Deny", selector, f"no-{namespace}", **more)


def allowance(direction="ingress"):
    return clusterwide(direction, "{}", "all")


def passes(engine, subject, peer, *, egress=False):
    lookup = StateLookup(engine.map_state(subject), rows_of_set=engine.map_state)
    return lookup.decide(peer, egress=egress, protocol=6, port=80).allowed


@pytest.mark.parametrize("direction", ["ingress", "egress"])
def test_policy_map_size_is_independent_of_cluster_identity_count(direction):
    engine = engine_with(allowance(direction), denial(direction))
    before, more = engine.map_state(DB), range(1000, 4000)
    changed = engine.apply(IdentityPut(each, app(f"a{each}")) for each in more)
    (shared,) = engine.shared_sets.numbers
    assert changed.keys() == {shared, *more}
    assert engine.map_state(DB) == before
    assert engine.size(DB) == len(before) < 10
    assert engine.size(shared) == 50
    assert distinguished_peers(before.items()) - set(RESERVED_PODS) == {OTHER}
    verdicts = [passes(engine, DB, each, egress=direction == "egress") for each in (WEB, 3999, OTHER, NEW)]
    assert verdicts == [True, True, False, False]


def test_denied_identity_with_reused_id_does_not_inherit_allow_all_pods_entry():
    engine = engine_with(allowance(), denial(), IdentityPut(NEW, app("new")))
    (shared,) = engine.shared_sets.numbers
    assert is_member(engine.map_state(shared), NEW)
    for event in (IdentityRemoved(NEW), IdentityPut(NEW, app("new", "y"))):
        engine.apply([event])
        assert not is_member(engine.map_state(shared), NEW)


def test_shared_policy_map_entries_are_deleted_with_last_identity_using_them():
    engine = engine_with(allowance(), denial())
    (shared,) = engine.shared_sets.numbers
    rows = engine.map_state(shared)
    assert set(engine.apply([PolicyRemoved(denial().policy.key)])[shared].removes) == rows.keys()
    assert not engine.shared_sets.numbers
    assert engine.apply([denial()])[shared].upserts == rows


def test_redundant_deny_keeps_access_granted_to_all_pods():
    ssh = "[{ports: [{port: '22'}]}]"
    everybody = policy(f"endpointSelector: {{}}, ingressDeny: [{{fromEntities: [all], toPorts: {ssh}}}]")
    assert passes(engine_with(allowance(), denial(ports=ssh), everybody), DB, OTHER)


def test_hash_collision_between_identity_sets_changes_no_policy_verdict(monkeypatch):
    monkeypatch.setattr(groups, "hash_selectors", lambda _: 7)
    denials = denial(subjects="{matchLabels: {app: db}}"), denial(namespace="z", subjects="{matchLabels: {app: web}}")
    engine = engine_with(allowance(), *denials, IdentityPut(NEW, app("new", "z")))
    assert len(engine.shared_sets.numbers) == 1
    assert [passes(engine, subject, peer) for subject in (DB, WEB) for peer in (OTHER, NEW)] == [0, 1, 1, 0]

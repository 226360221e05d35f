"""Tests which shards a change touches in the shared form, and how agents read the layers."""

from unittest.mock import patch

import pytest

from cilia.contracts.ids import Identity
from cilia.contracts.labels import NAMESPACE, workload
from cilia.contracts.shared_rules import CHUNK_BYTES, SHARED_RULES, RowKind
from cilia.manifests.errors import PolicyError
from cilia.model.policy.engine import shards
from cilia.model.policy.engine.combination import OwnRules, SharedRules
from cilia.model.policy.engine.comparison import Comparison
from cilia.model.policy.engine.engine import INIT, Engine
from cilia.model.policy.engine.events import Event, IdentityPut, IdentityRemoved, ModeSet, PolicyPut, PolicyRemoved
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import (
    EVERYTHING,
    NAMESPACED,
    Operator,
    Policy,
    PortRange,
    Requirement,
    Rule,
    Selector,
    Spec,
)
from tests.unit.model.policy.forms import BothForms, published

WEB, DB, SYSTEM, NEW = map(Identity, range(256, 260))
NOT_SYSTEM = Selector((Requirement("k8s", NAMESPACE, Operator.NOT_IN, ("kube-system",)),))


def app(name: str) -> Selector:
    return Selector((Requirement("any", "app", Operator.IN, (name,)),))


def pod(identity: Identity, name: str, namespace: str = "shop") -> IdentityPut:
    return IdentityPut(identity, workload(namespace, {"app": name}))


def policy(name: str, subject: Selector, peer: Selector, port: int = 80, *, deny: bool = False) -> PolicyPut:
    rule = Rule(False, deny, (peer,), (PortRange(6, port, port),))
    return PolicyPut(Policy(f"CiliumClusterwideNetworkPolicy//{name}", (Spec(subject, (rule,), True, False),)))


def cluster(*events: Event) -> Engine:
    both, own = BothForms(), policy("own", app("database"), app("frontend"), deny=True)
    both.apply([pod(WEB, "frontend"), pod(DB, "database"), pod(SYSTEM, "monitor", "kube-system"), own, *events])
    return both.twin


@pytest.mark.parametrize("subject", [EVERYTHING, NOT_SYSTEM])
def test_changes_of_a_wide_policy_and_of_the_mode_touch_no_shard_of_a_pod(subject: Selector) -> None:
    engine, first = cluster(), policy("wide", subject, app("monitor"))
    edit = policy("wide", subject, app("monitor"), 81)
    for event in (first, edit, pod(NEW, "monitor"), ModeSet(Mode.ALWAYS), PolicyRemoved(first.policy.key)):
        assert engine.apply([event]).keys() - {INIT, NEW} == {SHARED_RULES}


def test_new_subject_of_a_rule_for_all_pods_touches_only_its_own_shard() -> None:
    engine = cluster(policy("own", NOT_SYSTEM, Selector((NAMESPACED,))))
    assert engine.apply([pod(NEW, "other")]).keys() == {NEW}


def test_new_peer_affects_only_the_subjects_of_its_rule() -> None:
    engine = cluster(policy("wide", NOT_SYSTEM, app("monitor")))
    old = SharedRules(engine.rows(SHARED_RULES))
    engine.apply([pod(NEW, "monitor", "kube-system")])
    new = SharedRules(engine.rows(SHARED_RULES))
    affected = {each for each in engine.subjects if new.affects(OwnRules(engine.rows(each)), since=old)}
    assert affected == engine.shared_subjects_changed == {WEB, DB}


def test_spec_is_shared_while_it_has_many_subjects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shards, "MIN_SHARED_SUBJECTS", 2)
    engine = cluster(policy("web", app("frontend"), app("monitor")))
    assert SHARED_RULES in engine.apply([pod(NEW, "frontend", "other")])
    assert engine.apply([policy("web", app("frontend"), app("monitor"), 81)]).keys() == {SHARED_RULES}
    engine.apply([IdentityRemoved(NEW)])
    assert engine.apply([policy("web", app("frontend"), app("monitor"), 82)]).keys() == {WEB}


def test_layers_contain_no_labels_of_subjects_or_allowed_peers() -> None:
    state = published(cluster(policy("wide", NOT_SYSTEM, app("monitor"))))
    sent = b"".join(entry.source for rows in state.values() for entry in rows.values())
    assert [word for word in (b"wide", b"monitor", b"database", b"shop", b"kube-system") if word in sent] == [b"wide"]


@pytest.mark.parametrize("kind", [RowKind.SPEC, RowKind.MEMBERSHIP, RowKind.ENFORCEMENT])
def test_large_spec_is_split_and_a_layer_with_a_missing_part_is_refused(kind: RowKind) -> None:
    names = tuple(f"{number:060}.test" for number in range(600))
    rules = Rule(True, False, (), None, fqdns=names), Rule(True, False, (app("monitor"),), None)
    rows = cluster(PolicyPut(Policy("a//b", (Spec(EVERYTHING, rules, True, True),)))).rows(SHARED_RULES)
    assert max(len(each.source) for each in rows.values()) == CHUNK_BYTES
    del rows[next(key for key in rows if key.protocol == kind)]
    with pytest.raises(PolicyError, match=r"cannot read the shared rules: .* is (missing|incomplete)"):
        SharedRules(rows)


@pytest.mark.parametrize(("between", "comparisons"), [("other", 0), ("monitor", 2)])
def test_prepared_change_reuses_differences_unless_its_peers_changed(between: str, comparisons: int) -> None:
    engine, plain = cluster(), cluster(pod(NEW, between))
    change = [policy(name, app(name), app("monitor")) for name in ("frontend", "database")]
    with engine.keeping_unused():
        for part in change:
            engine.prepare([part])
        engine.apply([pod(NEW, between)])
        assert published(engine) == published(plain)
        with patch.object(Comparison, "compare", autospec=True, side_effect=Comparison.compare) as compare:
            found = {shard: each.rows for shard, each in engine.apply(change).items()}
    assert compare.call_count == comparisons
    assert found == {shard: each.rows for shard, each in plain.apply(change).items()}

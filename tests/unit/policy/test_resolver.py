"""Tests that the policy resolver reuses a change's dry-run result, unless another change came
first.
"""

import json

import pytest

from cilia.contracts.explanations import ExplainFlow, PeerSelector
from cilia.contracts.ids import Identity
from cilia.contracts.keys import Cause
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT
from cilia.model.policy.language.enforcement import Enforcement
from cilia.model.policy.stored.identity_endpoints import EndpointEvent
from cilia.runtime.errors import Refused
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.events import CauseEvent, IdentityEvent, PolicyEvent
from services.policy.resolution.resolver import EngineResolver
from services.policy.resolution.subject_changes import NO_CHANGES
from tests.unit.policy.changes_of import endpoint, identity, key, new_resolver, outside, outsiders, policy

WEB, DB, PEER = Identity(300), Identity(301), Identity(302)
CHANGE: DesiredPolicies = {key("db"): policy("db", "db", 80, 443)}


@pytest.fixture
def resolver() -> EngineResolver:
    found = new_resolver()
    found.load([identity(300, "k8s:app=web"), identity(301, "k8s:app=db"), identity(302, "k8s:role=peer")])
    return found


def events_of(change: DesiredPolicies) -> list[PolicyEvent]:
    return [PolicyEvent(name, row) for name, row in change.items()]


def rows(resolver: EngineResolver) -> dict[str, object]:
    return {shard: dict(found) for shard, found in resolver.rows.items()}


def counts(resolver: EngineResolver) -> tuple[int, int, int]:
    """Return resolutions, trials adopted and trials dropped."""
    counters = resolver.counters
    return counters.resolutions, counters.trials_adopted, counters.trials_dropped


def resolved_alone(change: DesiredPolicies) -> EngineResolver:
    """Return a replica that took the change from etcd only."""
    other = new_resolver()
    other.load([identity(300, "k8s:app=web"), identity(301, "k8s:app=db"), identity(302, "k8s:role=peer")])
    other.apply_events(events_of(change))
    return other


def test_committed_policy_change_reuses_dry_run_result(resolver: EngineResolver) -> None:
    resolver.dry_run_sizes(CHANGE)
    cause = CauseEvent(Cause("", 1))
    difference = resolver.apply_events([*events_of(CHANGE), cause])
    assert counts(resolver) == (1, 1, 0)
    other = resolved_alone(CHANGE)
    assert rows(resolver) == rows(other)
    assert {name for name, entry in difference.rows.items() if entry is not None} == {
        name for name in resolver.rows[str(DB)] if name.key.identity or not name.key.egress
    }


def test_replica_that_did_not_dry_run_policy_change_computes_it_once(resolver: EngineResolver) -> None:
    resolver.apply_events(events_of(CHANGE))
    assert counts(resolver) == (1, 0, 0)


def test_dry_run_policy_map_sizes_match_committed_result(resolver: EngineResolver) -> None:
    sizes = resolver.dry_run_sizes(CHANGE)
    assert sizes.before == {DB: len(resolved_alone({}).rows[str(DB)])}
    resolver.apply_events(events_of(CHANGE))
    assert sizes.after == {DB: len(resolver.rows[str(DB)])} == {DB: resolver.size(DB)}


def test_etcd_revisions_without_relevant_changes_keep_cached_policy_dry_run(resolver: EngineResolver) -> None:
    resolver.dry_run_sizes(CHANGE)
    assert resolver.apply_events([]) == resolver.apply_events([CauseEvent(Cause("", 1))]) == NO_CHANGES
    resolver.apply_events(events_of(CHANGE))
    assert counts(resolver) == (1, 1, 0)


@pytest.mark.parametrize(
    "first",
    [
        [PolicyEvent(key("web"), policy("web", "web", 80))],
        [PolicyEvent(key("db"), policy("db", "db", 81))],
        [PolicyEvent(key("db"), None)],
        [*events_of(CHANGE), PolicyEvent(key("web"), policy("web", "web", 80))],
        [*events_of(CHANGE), identity(303, "k8s:role=peer")],
        [identity(303, "k8s:role=peer")],
        [IdentityEvent(PEER, None)],
    ],
    ids=[
        "another policy",
        "the same policy otherwise",
        "the policy's removal",
        "more policies",
        "the change with an identity",
        "an identity",
        "an identity's end",
    ],
)
def test_intervening_policy_change_discards_dry_run_result(
    resolver: EngineResolver, first: list[PolicyEvent | IdentityEvent]
) -> None:
    resolver.dry_run_sizes(CHANGE)
    alone = resolved_alone({})
    assert resolver.apply_events(first) == alone.apply_events(first)
    assert resolver.counters.trials_dropped == 1
    assert rows(resolver) == rows(alone)
    assert resolver.apply_events(events_of(CHANGE)) == alone.apply_events(events_of(CHANGE))
    assert rows(resolver) == rows(alone)
    assert resolver.counters.trials_adopted == 0


def test_pod_churn_keeps_cached_policy_dry_run_result(resolver: EngineResolver) -> None:
    resolver.dry_run_sizes(CHANGE)
    came = endpoint("n1", 1, 301)
    assert resolver.apply_events([came]) == resolver.apply_events([EndpointEvent(came.key, None)]) == NO_CHANGES
    resolver.apply_events(events_of(CHANGE))
    assert counts(resolver) == (1, 1, 0)


def test_change_of_pod_selected_by_ip_invalidates_cached_policy_dry_run(resolver: EngineResolver) -> None:
    block = {"ingress": [{"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}], "podSelector": {}}
    document = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "n", "namespace": "x"},
    }
    row = PolicyObject("NetworkPolicy", "x", "n", json.dumps(document | {"spec": block}))
    resolver.apply_events([PolicyEvent("NetworkPolicy/x/n", row)])
    for trial in ({"NetworkPolicy/x/n": None}, CHANGE):
        resolver.dry_run_sizes(trial)
        dropped = resolver.counters.trials_dropped
        resolver.apply_events([endpoint("n1", 1 + dropped, 301 + dropped)])
        assert resolver.counters.trials_dropped == dropped + 1


def test_rejected_change_leaves_policy_map_entries_unchanged(resolver: EngineResolver) -> None:
    before = rows(resolver)
    resolver.dry_run_sizes(CHANGE)
    resolver.drop_dry_run(CHANGE)
    assert rows(resolver) == before
    assert counts(resolver) == (1, 0, 1)


def test_only_pending_policy_dry_run_can_be_discarded(resolver: EngineResolver) -> None:
    resolver.dry_run_sizes(CHANGE)
    resolver.drop_dry_run({key("web"): None})
    resolver.apply_events(events_of(CHANGE))
    assert counts(resolver) == (1, 1, 0)


OTHER: DesiredPolicies = {key("more"): policy("more", "db", 80, 81, 82)}


def test_concurrent_policy_changes_compute_map_entries_once_each(resolver: EngineResolver) -> None:
    first = resolver.dry_run_sizes(CHANGE)
    second = resolver.dry_run_sizes(OTHER)
    assert second.before == first.after
    alone = resolved_alone({})
    for change in (CHANGE, OTHER):
        assert resolver.apply_events(events_of(change)) == alone.apply_events(events_of(change))
    assert counts(resolver) == (2, 2, 0)
    assert second.after == {DB: resolver.size(DB)}
    assert rows(resolver) == rows(alone)


def test_policy_changes_committed_out_of_order_are_recomputed(resolver: EngineResolver) -> None:
    resolver.dry_run_sizes(CHANGE)
    resolver.dry_run_sizes(OTHER)
    alone = resolved_alone({})
    for change in (OTHER, CHANGE):
        assert resolver.apply_events(events_of(change)) == alone.apply_events(events_of(change))
    assert counts(resolver) == (4, 0, 2)
    assert rows(resolver) == rows(alone)


def test_abandoned_policy_change_discards_dependent_dry_runs(resolver: EngineResolver) -> None:
    last: DesiredPolicies = {key("web"): policy("web", "web", 80)}
    for change in (CHANGE, OTHER, last):
        resolver.dry_run_sizes(change)
    resolver.drop_dry_run(OTHER)
    assert counts(resolver) == (3, 0, 2)
    alone = resolved_alone({})
    for change in (CHANGE, last):
        assert resolver.apply_events(events_of(change)) == alone.apply_events(events_of(change))
    assert counts(resolver) == (4, 1, 2)
    assert rows(resolver) == rows(alone)


CIDRS: DesiredPolicies = {key("cidrs"): outsiders("cidrs", "db", "192.0.2.0/24", "198.51.100.0/25")}
OUTSIDE = (outside(1, "192.0.2.0/24"), outside(2, "198.51.100.0/25"))


def test_policy_change_with_existing_cidr_identities_is_computed_once(resolver: EngineResolver) -> None:
    resolver.apply_events(OUTSIDE)
    resolver.dry_run_sizes(CIDRS)
    resolver.apply_events(events_of(CIDRS))
    assert counts(resolver) == (1, 1, 0)
    alone = resolved_alone({})
    alone.apply_events(OUTSIDE)
    alone.apply_events(events_of(CIDRS))
    assert rows(resolver) == rows(alone)


def test_policy_dry_run_counts_new_cidrs_without_side_effects(resolver: EngineResolver) -> None:
    before = rows(resolver)
    resolver.apply_events(OUTSIDE[:1])
    sizes = resolver.dry_run_sizes(CIDRS)
    resolver.drop_dry_run(CIDRS)
    assert rows(resolver) == before
    resolver.apply_events(OUTSIDE[1:])
    resolver.apply_events(events_of(CIDRS))
    assert sizes.after == {DB: resolver.size(DB)}


def test_temporary_identity_from_policy_dry_run_is_never_published(resolver: EngineResolver) -> None:
    alone = resolved_alone({})
    resolver.dry_run_sizes(CIDRS)
    assert resolver.apply_events(events_of(CIDRS)) == alone.apply_events(events_of(CIDRS))
    assert counts(resolver) == (2, 0, 1)
    assert resolver.apply_events(OUTSIDE) == alone.apply_events(OUTSIDE)
    assert {name.key.identity for name in resolver.rows[str(DB)]} >= {each.identity for each in OUTSIDE}
    assert rows(resolver) == rows(alone)


def test_repeated_policy_dry_run_is_cached(resolver: EngineResolver) -> None:
    resolver.dry_run_sizes(CHANGE)
    assert resolver.dry_run_sizes(dict(CHANGE)).after.keys() == {DB}
    assert resolver.dry_run_cookies(CHANGE, DB).total() == resolver.dry_run_sizes(CHANGE).after[DB]
    assert counts(resolver) == (1, 0, 0)


def test_readers_never_see_policy_dry_run_state(resolver: EngineResolver) -> None:
    before = rows(resolver)
    resolver.dry_run_sizes(CHANGE)
    assert set(resolver.rows) == set(before)
    assert rows(resolver) == before
    resolver.dry_run_sizes(CHANGE)
    explained = resolver.explain(ExplainFlow(PeerSelector(str(WEB)), PeerSelector(str(DB)), "80/TCP"))
    assert explained.allowed
    assert resolver.counters.trials_dropped == 1  # only by the explanation


def test_dry_run_is_repeated_after_conflicting_policy_change(resolver: EngineResolver) -> None:
    resolver.dry_run_sizes(CHANGE)
    winner = {key("db"): policy("db", "db", 9000)}
    resolver.apply_events(events_of(winner))
    resolver.dry_run_sizes(CHANGE)
    resolver.apply_events(events_of(CHANGE))
    assert resolver.counters.trials_adopted == 1
    assert rows(resolver) == rows(resolved_alone(CHANGE))


def test_policy_enforcement_mode_change_supports_dry_run_and_rollback(resolver: EngineResolver) -> None:
    document = Enforcement(Mode.ALWAYS).document
    change: DesiredPolicies = {ENFORCEMENT: PolicyObject("CiliaEnforcement", "", "cluster", document)}
    before = rows(resolver)
    before_web = resolver.size(WEB)
    assert resolver.dry_run_sizes(change).after[WEB] < before_web
    resolver.drop_dry_run(change)
    assert rows(resolver) == before
    resolver.dry_run_sizes(change)
    resolver.apply_events(events_of(change))
    assert resolver.counters.trials_adopted == 1
    assert rows(resolver) == rows(resolved_alone(change))


def test_policy_engine_reload_discards_cached_dry_run(resolver: EngineResolver) -> None:
    resolver.dry_run_sizes(CHANGE)
    resolver.clear()
    resolver.load([identity(301, "k8s:app=db")])
    assert resolver.size(DB) == len(resolver.rows[str(DB)])
    resolver.apply_events(events_of(CHANGE))
    assert counts(resolver) == (2, 0, 0)


def test_unparsable_stored_policy_allows_no_peers(resolver: EngineResolver) -> None:
    resolver.apply_events(events_of(CHANGE))
    closed = resolver.apply_events([PolicyEvent(key("db"), PolicyObject("CiliumNetworkPolicy", "x", "db", "{}"))])
    assert all(entry is None or not name.key.identity for name, entry in closed.rows.items())


def test_policy_explain_error_names_unknown_flow_peer(resolver: EngineResolver) -> None:
    with pytest.raises(Refused, match="'moon'"):
        resolver.explain(ExplainFlow(PeerSelector("moon"), PeerSelector(str(DB)), "80/TCP"))


def test_policy_component_finds_pod_by_namespace_and_name(resolver: EngineResolver) -> None:
    event = endpoint("n1", 1, 301)
    assert event.row is not None
    resolver.apply_events([event])
    name = f"{event.row.namespace}/{event.row.name}"
    explained = resolver.explain(ExplainFlow(PeerSelector(str(WEB)), PeerSelector(name), "80/TCP"))
    assert explained.destination == name

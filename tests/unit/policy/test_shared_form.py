"""Admission, the ledger and secrets give the same results in the shared form as in the flat."""

import pytest

from cilia.contracts.policies import ApplyPolicies
from cilia.contracts.realisation import Acknowledgement
from cilia.contracts.shared_rules import SHARED_RULES
from cilia.model.policy.engine.layer7 import MAX_LISTENERS
from cilia.runtime.concurrency.time_slice import run_sync
from cilia.runtime.errors import Refused
from services.policy.changes.capacity import COUNTED_NODES, PART_POLICIES
from services.policy.config import Config
from services.policy.realisation.ledger import KEPT_CHANGES
from services.policy.resolution.layout import first_record, layout_key, record_layout, with_form
from services.policy.secrets.requests import SecretUsage
from tests.unit.policy.changes_of import endpoint, identity, policy
from tests.unit.policy.replica import KEYS, put_fact, replica, small_cluster
from tests.unit.policy.wide import ALL_BUT_PEERS, WIDE_KEY, from_peers, set_form, wide

DRY = ApplyPolicies("", dry_run=True)
HTTP = {"http": [{"path": "/a"}]}
CHANGES = {
    "all pods": wide(ingress=from_peers(1, 3, 5)),
    "most pods": wide(endpointSelector=ALL_BUT_PEERS, ingress=from_peers(1, 3)),
    "own rules": policy("web", "web", 1, 3, 5, 7),
    "shared set": wide(ingress=[{"fromEndpoints": [{}]}], ingressDeny=from_peers(1)),
    "names": wide(egress=[{"toFQDNs": [{"matchPattern": "*.example.com"}]}]),
    "listeners": wide(
        ingress=[from_peers(*range(at, at + 80, 2), rules=HTTP)[0] for at in range(1, 2 * MAX_LISTENERS + 80, 80)]
    ),
}


def cluster(*, is_shared=True):
    etcd = small_cluster()
    set_form(etcd, is_shared=is_shared)
    return etcd


async def apply(one, *rows):
    revision = (await one.store.apply(rows)).revision
    await one.informer.reach(revision)
    return revision


async def outcome(row, request, capacity, *, is_shared):
    async with replica(cluster(is_shared=is_shared), capacity=capacity) as one:
        assert one.resolver.current().is_shared == is_shared
        try:
            return (await one.store.apply([row], request)).forecast
        except Refused as refused:
            return refused.problem


@pytest.mark.parametrize("name", CHANGES)
async def test_both_forms_give_equal_forecasts_and_refuse_at_the_same_capacity(name):
    row = CHANGES[name]
    flat = await outcome(row, DRY, 10_000, is_shared=False)
    assert await outcome(row, DRY, 10_000, is_shared=True) == flat
    if name == "listeners":
        assert "combinations of port" in flat.message
        return
    request, peak = ApplyPolicies(""), flat[0].peak
    assert await outcome(row, request, peak, is_shared=True) == ()
    refusal = await outcome(row, request, peak - 1, is_shared=True)
    assert refusal
    assert refusal == await outcome(row, request, peak - 1, is_shared=False)


async def test_change_that_is_resolved_in_parts_gives_the_flat_entries_and_reuses_its_trial():
    rows = [policy(f"p{each}", "web", 1 + 2 * each) for each in range(2 * PART_POLICIES + 1)]
    async with replica(cluster()) as one, replica(cluster(is_shared=False)) as flat:
        for each in (one, flat):
            await apply(each, *rows)
        assert one.resolver.rows.combined(300) == flat.resolver.rows.combined(300)
        assert one.counts() == (1, 1, 0)


async def test_forecast_for_many_nodes_marks_the_upper_bounds():
    etcd = cluster()
    for number in range(COUNTED_NODES + 3):
        put_fact(etcd, endpoint(f"more-{number}", 10 + number, 300))
    async with replica(etcd) as one:
        shared = (await one.store.apply([CHANGES["all pods"]], DRY)).forecast
        await one.informer.reach(set_form(etcd, is_shared=False))
        flat = {each.node: each for each in (await one.store.apply([CHANGES["all pods"]], DRY)).forecast}
    assert all(each == flat[each.node] for each in shared[:COUNTED_NODES])
    assert [each.is_upper_bound and each.peak >= flat[each.node].peak for each in shared[COUNTED_NODES:]] == [True] * 5


@pytest.mark.parametrize("subjects", [(SHARED_RULES,), (300, 301)])
@pytest.mark.parametrize("changes", [1, KEPT_CHANGES + 3])
async def test_change_of_shared_rules_waits_for_exactly_the_nodes_with_selected_pods(subjects, changes):
    async with replica(cluster()) as one:
        rows = (wide(endpointSelector=ALL_BUT_PEERS, ingress=from_peers(80 + each)) for each in range(changes))
        ledger, revisions = one.informer.ledger, [await apply(one, row) for row in rows]
        assert {300, 301} <= set(one.informer.journal.page((0, ""), 0).edits[-1].identities) - {302}
        assert not {"300", "301"} & dict(one.informer.resolved.changelog.heads.since(0)).keys()
        ledger.acknowledge(Acknowledgement("n1", {300: revisions[-1]}, 0, 0))
        for revision in revisions:
            assert run_sync(ledger.progress(revision)).stragglers == ("n1",)
            assert not ledger.has_realised("n1", revision)
        ledger.acknowledge(Acknowledgement("n1", dict.fromkeys(subjects, revision), 0, 0))
        assert [(each.node, each.endpoints) for each in run_sync(ledger.progress(revision)).nodes] == [("n1", 2)]
        assert ledger.is_settled


async def test_new_peer_of_shared_rules_is_known_once_the_nodes_acknowledge_them():
    async with replica(cluster()) as one:
        await apply(one, CHANGES["most pods"])
        ledger, revision = one.informer.ledger, put_fact(one.etcd, identity(303, "k8s:role=peer", "k8s:new=yes"))
        await one.informer.reach(revision)
        assert run_sync(ledger.progress_of_identity(303)).stragglers == ("n1",)
        assert not ledger.knows_identity("n1", 303)
        ledger.acknowledge(Acknowledgement("n1", {SHARED_RULES: revision}, 0, 0))
        assert ledger.knows_identity("n1", 303)


async def test_node_gets_secret_of_shared_rule_only_if_the_rule_is_stored_and_selects_its_pod():
    tls = from_peers(443, terminatingTLS={"secret": {"namespace": "x", "name": "key"}}, rules=HTTP)
    row = wide(endpointSelector=ALL_BUT_PEERS, ingress=tls)
    async with replica(cluster()) as one:
        usage = SecretUsage(one.informer)
        one.resolver.dry_run_sizes({WIDE_KEY: row})
        assert not await usage.needed_on("n1", {"x/key"})
        await apply(one, row)
        assert [await usage.needed_on(node, {"x/key"}) for node in ("n1", "n2")] == [{"x/key"}, set()]


@pytest.mark.parametrize("record", [first_record(Config()), with_form(first_record(Config()), 7)])
async def test_new_replica_keeps_the_form_but_record_of_old_release_or_other_history_ends_it(record):
    async with replica(cluster()) as one:
        await record_layout(one.etcd, KEYS, Config(probes_pass=True), 1)
        await apply(one, CHANGES["all pods"])
        assert one.informer.is_shared
        await one.informer.reach(revision := one.etcd.set(layout_key(KEYS), record))
        assert one.informer.resolved.changelog.log_start == revision
        assert not any(row.source for row in one.rows().values())

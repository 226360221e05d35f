"""Tests that each policy replica resolves a change exactly once, whichever replica stored it."""

import asyncio

import msgspec
import pytest

from cilia.contracts.explanations import ExplainFlow, PeerSelector
from cilia.contracts.identities import PREFIX_SCOPE
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.policies import ApplyPolicies, ChangeAction, DeletePolicies
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore.listing import Listing
from services.policy.changes.errors import TooManyEntries
from tests.fakes.clock import in_fake_time, settle
from tests.unit.policy.changes_of import endpoint, identity, key, outsiders, policy
from tests.unit.policy.replica import KEYS, put_fact, replica, small_cluster


@in_fake_time
async def test_each_replica_computes_map_entries_once_per_policy_change() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one, replica(etcd) as other:
        changed = await one.store.apply([policy("db", "db", 80, 443)])
        await one.informer.reach(changed.revision)
        await other.informer.reach(changed.revision)
        assert (one.counts(), other.counts()) == ((1, 1, 0), (1, 0, 0))
        assert one.rows() == other.rows()
        assert one.informer.ledger.newest == other.informer.ledger.newest == changed.revision


@in_fake_time
async def test_policy_change_with_new_cidrs_computes_map_entries_once() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one, replica(etcd) as other:
        changed = await one.store.apply([outsiders("db", "db", "192.0.2.0/24", "198.51.100.0/24")])
        await one.informer.reach(changed.revision)
        await other.informer.reach(changed.revision)
        assert (one.counts(), other.counts()) == ((1, 1, 0), (1, 0, 0))
        assert one.rows() == other.rows()
        assert sum(row.key.identity >= PREFIX_SCOPE for row in one.rows()) == 2


@in_fake_time
async def test_concurrent_policy_changes_compute_map_entries_once_each() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one, replica(etcd) as other:
        wanted = [policy("db", "db", 80), policy("web", "web", 80), policy("more", "db", 81)]
        changed = await asyncio.gather(*(one.store.apply([each]) for each in wanted))
        for each in (one, other):
            await each.informer.reach(max(each.revision for each in changed))
        assert (one.counts(), other.counts()) == ((3, 3, 0), (3, 0, 0))
        assert one.rows() == other.rows()


@in_fake_time
async def test_concurrent_edits_of_one_policy_are_queued_and_succeed() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one, replica(etcd) as other:
        before = etcd.transactions
        await asyncio.gather(*(one.store.apply([policy("db", "db", port)]) for port in range(80, 88)))
        writes = len(etcd.keys(KEYS.policy_revisions))
        assert (writes, one.counts()[0]) == (8, 8)  # nobody tries in vain
        assert etcd.transactions - before == 8 + 7  # all but the first read what came before
        changes = [(each, port) for port in range(90, 98) for each in (one, other)]
        last = await asyncio.gather(*(each.store.apply([policy("db", "db", port)]) for each, port in changes))
        for each in (one, other):
            await each.informer.reach(max(changed.revision for changed in last))
        assert one.rows() == other.rows()


@in_fake_time
async def test_second_policy_change_is_rejected_if_both_together_overflow_policy_map() -> None:
    etcd = small_cluster()
    async with replica(etcd, capacity=11) as one:
        wanted = [policy("db", "db", 80, 443), policy("web", "web", 80, 443)]
        outcomes = await asyncio.gather(*(one.store.apply([each]) for each in wanted), return_exceptions=True)
        assert [isinstance(each, TooManyEntries) for each in outcomes] == [False, True]
        await settle()
        await one.informer.turns.run(lambda: None)  # whoever is next takes back what failed
        assert one.counts() == (2, 1, 1)
        assert etcd.keys(KEYS.policies) == [KEYS.policy(key("db"))]


@in_fake_time
async def test_new_cidrs_of_policy_change_count_toward_policy_map_capacity() -> None:
    etcd = small_cluster()
    wide = outsiders("db", "db", *(f"198.51.{number}.0/24" for number in range(20)))
    async with replica(etcd, capacity=20) as one:
        before = one.rows()
        for dry_run in (True, False):
            with pytest.raises(TooManyEntries, match="needs 22 policy map entries"):
                await one.store.apply([wide], ApplyPolicies("", dry_run=dry_run))
            assert bool(etcd.keys(f"{KEYS.identities}{PREFIX_SCOPE >> 20}")) is not dry_run
        assert etcd.keys(KEYS.policies) == []
        assert one.rows() == before


@in_fake_time
async def test_policy_concurrent_changes_on_two_replicas_converge() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one, replica(etcd) as other:
        etcd.before_txn.append(lambda: put_fact(etcd, identity(303, "k8s:role=peer")))
        await one.store.apply([policy("db", "db", 80)])
        last = await other.store.apply([policy("web", "web", 80)])
        for each in (one, other):
            await each.informer.reach(last.revision)
        assert one.rows() == other.rows()
        assert one.counts()[1:] == (0, 1)
        assert any(row.key.identity == 303 for row in one.rows())


@in_fake_time
async def test_policy_change_is_recomputed_after_etcd_transaction_conflict() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one, replica(etcd) as rival:
        winner = policy("db", "db", 9000)

        def lose() -> None:
            etcd.set(KEYS.policy(key("db")), msgspec.json.encode(winner))

        etcd.before_txn.append(lose)
        changed = await one.store.apply([policy("db", "db", 80)])
        assert [each.action for each in changed.changes] == [ChangeAction.CHANGED]
        await one.informer.reach(changed.revision)
        await rival.informer.reach(changed.revision)
        assert one.rows() == rival.rows()


@in_fake_time
async def test_policy_change_over_map_capacity_is_rejected_without_side_effects() -> None:
    etcd = small_cluster()
    async with replica(etcd, capacity=3) as one:
        before = one.rows()
        with pytest.raises(Refused, match="policy map entries"):
            await one.store.apply([policy("db", "db", 80, 443)])
        assert one.rows() == before
        await one.informer.turns.run(lambda: None)  # the next turn drops the trial
        assert one.counts() == (1, 0, 1)
        assert etcd.keys(KEYS.policies) == []


@in_fake_time
async def test_policy_dry_run_stores_nothing_and_is_rolled_back() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one:
        before = one.rows()
        dry = await one.store.apply([policy("db", "db", 80)], ApplyPolicies("", dry_run=True))
        assert [forecast.node for forecast in dry.forecast] == ["n1"]
        assert (etcd.keys(KEYS.policies), one.counts()) == ([], (1, 0, 1))
        assert one.rows() == before


@in_fake_time
async def test_failed_policy_change_is_rolled_back_and_can_be_retried() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one:
        etcd.failures.append(Unavailable("etcd", "the answer is lost"))
        with pytest.raises(Unavailable):
            await one.store.apply([policy("db", "db", 80)])
        await one.informer.turns.run(lambda: None)  # whoever is next takes back what failed
        assert one.counts() == (1, 0, 1)
        again = await one.store.apply([policy("db", "db", 80)])
        await one.informer.reach(again.revision)
        assert one.counts() == (2, 1, 1)


@in_fake_time
async def test_late_starting_policy_replica_loads_current_state() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one:
        changed = await one.store.apply([policy("db", "db", 80), policy("web", "web", 443)])
        await one.informer.reach(changed.revision)
        async with replica(etcd) as late:
            assert late.rows() == one.rows()
            assert late.informer.stored == one.informer.stored
            assert late.informer.ledger.newest == changed.revision
            assert late.informer.ledger.start_revision >= changed.revision
            assert late.counts() == (0, 0, 0)


@in_fake_time
async def test_policy_component_updates_per_node_counts_when_endpoints_change() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one:
        revision = put_fact(etcd, endpoint("n9", 7, 300))
        await one.informer.reach(Revision(revision))
        assert one.informer.nodes.counts[Identity(300)] == {"n1": 1, "n9": 1}
        gone = endpoint("n9", 7, 300).key
        await one.informer.reach(Revision(etcd.remove(KEYS.endpoint(gone.node, gone.id))))
        assert one.informer.nodes.counts[Identity(300)] == {"n1": 1}


@in_fake_time
async def test_deleting_policy_removes_its_policy_map_entries() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one:
        before = one.rows()
        await one.store.apply([policy("db", "db", 80)])
        await settle()
        deleted = await one.store.delete(DeletePolicies((key("db"),)))
        await one.informer.reach(deleted.revision)
        assert (one.rows(), one.informer.stored) == (before, {})
        assert one.counts() == (2, 2, 0)


@in_fake_time
async def test_policy_component_tracks_cidrs_of_stored_policies() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one:
        changed = await one.store.apply([outsiders("db", "db", "192.0.2.0/24", "198.51.100.0/24")])
        await one.informer.reach(changed.revision)
        assert one.informer.named_prefixes() == {"192.0.2.0/24", "198.51.100.0/24"}


@in_fake_time
async def test_policy_explain_waits_for_requested_revision_until_timeout() -> None:
    etcd = small_cluster()
    async with replica(etcd) as one:
        changed = await one.store.apply([policy("db", "db", 80)])
        ends = PeerSelector("300"), PeerSelector("301")
        explained = await one.informer.explain(ExplainFlow(*ends, "80/TCP", changed.revision))
        assert not explained.allowed
        assert explained.revision >= changed.revision
        with pytest.raises(Unavailable, match=f"not processed etcd revision {changed.revision + 99} yet"):
            await one.informer.explain(ExplainFlow(*ends, "80/TCP", Revision(changed.revision + 99)))


@in_fake_time
async def test_policy_replica_decodes_all_records_only_once_when_it_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A second pass over a million pods would block the event loop for seconds."""
    passes, read_all = [], Listing.__iter__
    monkeypatch.setattr(Listing, "__iter__", lambda listing: passes.append(listing) or read_all(listing))
    async with replica(small_cluster()):
        assert len(passes) == 1

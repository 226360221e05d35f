"""Waiting for the nodes that have a shared peer set, and reloading after a change of layout."""

from cilia.contracts.realisation import Acknowledgement
from cilia.contracts.tables import FIRST_PEER_SET
from cilia.runtime.concurrency.time_slice import run_sliced
from services.policy.changes.capacity import EntriesNeeded, entries_needed
from services.policy.config import Config
from services.policy.realisation.ledger import RealisationLedger
from services.policy.resolution.dry_run import EntryCounts
from services.policy.resolution.identity_nodes import IdentityNodes
from services.policy.resolution.layout import ROLLOUT_SECONDS, record_layout
from tests.unit.policy.replica import KEYS, replica, small_cluster

SET = FIRST_PEER_SET + 7


async def test_new_identity_rollout_waits_for_nodes_whose_shared_policy_entries_include_it():
    ledger = RealisationLedger(IdentityNodes())
    for node, number in (("a", SET), ("b", SET), ("c", SET), ("d", SET + 1)):
        ledger.acknowledge(Acknowledgement(node, {number: 5}, 0, 0))
    ledger.record_identity_change(6, [300], frozenset({SET}), 0)
    assert (await run_sliced(ledger.progress_of_identity(300))).stragglers == ("a", "b", "c")
    assert not ledger.knows_identity("a", 300)
    ledger.acknowledge(Acknowledgement("a", {SET: 6}, 0, 0))
    ledger.acknowledge(Acknowledgement("b", {SET: 0}, 0, 0))
    ledger.record_confirmed("c", 6, 0)
    assert (await run_sliced(ledger.progress_of_identity(300))).complete


async def test_policy_map_usage_estimate_counts_shared_entries_once_per_node():
    after = {300: 4, 301: 4, SET: 50}
    async with replica(small_cluster()) as one:
        needs = entries_needed(
            one.informer.nodes, EntryCounts({300: 1, 301: 1}, after, sets_of=lambda _: (SET,)), after.get
        )
    assert needs == {"n1": EntriesNeeded(before=2, afterwards=58, peak=60)}


async def test_new_policy_replica_waits_for_nodes_whose_shared_map_entries_are_unknown():
    ledger = RealisationLedger(IdentityNodes())
    ledger.start(5, newest=5, nodes={"a", "b"})
    ledger.record_identity_change(6, [300], frozenset({SET}), 0)
    ledger.record_identity_change(7, [301], frozenset({301}), 0)
    ledger.acknowledge(Acknowledgement("a", {SET: 6}, 0, 0))
    assert (await run_sliced(ledger.progress_of_identity(300))).stragglers == ("b",)
    assert (await run_sliced(ledger.progress_of_identity(301))).complete


async def test_policy_replica_start_makes_agents_reload_only_during_map_format_rollout():
    etcd, other = small_cluster(), Config(probes_pass=True)
    starts = [(Config(), 1), (Config(), 2), (other, 3), (other, 4), (other, 4 + ROLLOUT_SECONDS)]
    async with replica(etcd) as one:
        changelog, reloads = one.informer.resolved.changelog, []
        for config, now in starts:
            before = changelog.log_start
            await record_layout(etcd, KEYS, config, now)
            await one.informer.reach(etcd.set(KEYS.policy_cause, b"{}"))
            reloads.append(changelog.log_start > before)
    assert reloads == [False, False, True, True, False]

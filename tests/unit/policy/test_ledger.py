import tracemalloc
from typing import TypeVar

from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import Acknowledgement, NodeRealised
from cilia.runtime.concurrency.time_slice import Steps
from services.policy.realisation.ledger import (
    REMEMBERED_CHANGES,
    REMEMBERED_IDENTITIES,
    TIMED_CHANGES,
    RealisationLedger,
)
from tests.unit.policy.places import Places

WEB, DB = Identity(300), Identity(301)
N1, N2 = NodeName("n1"), NodeName("n2")
COUNTS = {WEB: {N1: 2, N2: 1}, DB: {N2: 3}}
MS = 1_000_000

T = TypeVar("T")


def new_ledger() -> RealisationLedger:
    return RealisationLedger(Places(COUNTS))


def ended(work: Steps[T]) -> T:
    """Return what work finds that pauses for nobody."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            found: T = end.value
            return found


def ack(node: NodeName, at_ms: int, **subjects: int) -> Acknowledgement:
    covered = {Identity(int(name[1:])): Revision(sequence) for name, sequence in subjects.items()}
    return Acknowledgement(node, covered, endpoints=1, realised_ns=at_ms * MS)


def test_policy_rollout_completes_once_every_affected_node_acknowledges() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(10), [WEB], accepted_ns=100 * MS, stored_ns=102 * MS)
    ledger.acknowledge(ack(N1, 105, i300=10))
    partly = ended(ledger.progress(Revision(10)))
    assert not partly.complete
    assert partly.nodes == (NodeRealised(N1, endpoints=2, milliseconds=5.0),)
    assert partly.stragglers == (N2,)
    assert partly.storing_milliseconds == 2.0
    ledger.acknowledge(ack(N2, 109, i300=10))
    assert ended(ledger.progress(Revision(10))).complete


def test_policy_rollout_latency_of_node_is_that_of_its_slowest_identity() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(10), [WEB, DB], accepted_ns=100 * MS)
    ledger.acknowledge(ack(N2, 103, i300=10))
    assert N2 in ended(ledger.progress(Revision(10))).stragglers
    ledger.acknowledge(ack(N2, 120, i301=10))
    assert ended(ledger.progress(Revision(10))).nodes == (NodeRealised(N2, 4, 20.0),)


def test_policy_rollout_status_is_available_per_node() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(10), [WEB, DB], accepted_ns=100 * MS)
    ledger.acknowledge(ack(N2, 103, i300=10))
    assert not ledger.has_realised(N2, Revision(10))
    ledger.acknowledge(ack(N2, 120, i301=10))
    assert ledger.has_realised(N2, Revision(10))
    assert not ledger.has_realised(N1, Revision(10))
    assert ledger.has_realised(N1, Revision(9))


def test_ack_of_later_policy_revision_also_acknowledges_earlier_one() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(10), [DB], accepted_ns=100 * MS)
    ledger.acknowledge(ack(N2, 130, i301=12))
    assert ended(ledger.progress(Revision(10))).complete


def test_policy_rollout_latency_uses_first_acknowledgement_covering_revision() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(10), [DB], accepted_ns=100 * MS)
    for at_ms, sequence in ((104, 10), (150, 12), (104, 10)):
        ledger.acknowledge(ack(N2, at_ms, i301=sequence))
    assert ended(ledger.progress(Revision(10))).nodes == (NodeRealised(N2, 3, 4.0),)


def test_policy_rollout_without_changes_completes_immediately() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(10), [], accepted_ns=100)
    assert ended(ledger.progress(Revision(10))).complete


def test_policy_rollout_waits_for_earlier_revisions_that_it_depends_on() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(10), [WEB], accepted_ns=100)
    ledger.record_change(Revision(11), [], accepted_ns=100)
    ledger.record_change(Revision(12), [WEB], accepted_ns=100)
    ledger.acknowledge(ack(N1, 105, i300=10))
    assert ended(ledger.progress(Revision(9))).complete
    assert ended(ledger.progress(Revision(11))).stragglers == (N2,)
    assert [ledger.has_realised(node, Revision(11)) for node in (N1, N2)] == [True, False]
    ledger.acknowledge(ack(N2, 105, i300=10))
    assert ended(ledger.progress(Revision(11))).complete
    assert ended(ledger.progress(Revision(12))).stragglers == (N1, N2)


def test_policy_rollout_stops_waiting_for_node_whose_endpoints_are_deleted() -> None:
    places = Places({WEB: {N1: 1}})
    ledger = RealisationLedger(places)
    ledger.record_change(Revision(10), [WEB], accepted_ns=100)
    ledger.record_change(Revision(11), [], accepted_ns=100)
    assert ended(ledger.progress(Revision(11))).stragglers == (N1,)
    places.counts.clear()
    assert ledger.has_realised(N1, Revision(11))
    assert ended(ledger.progress(Revision(11))).complete


def test_policy_rollout_does_not_wait_for_identity_without_endpoints() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(10), [Identity(999)], accepted_ns=100)
    assert ended(ledger.progress(Revision(10))).complete


def test_rollout_of_expired_policy_revision_still_waits_for_lagging_nodes() -> None:
    ledger = new_ledger()
    ledger.start(Revision(5), newest=Revision(3), nodes=set())
    assert (ledger.newest, ledger.start_revision) == (3, 5)
    for revision in range(6, REMEMBERED_CHANGES + 8):
        ledger.record_change(Revision(revision), [WEB], accepted_ns=0)
    assert ledger.newest == REMEMBERED_CHANGES + 7
    ledger.acknowledge(ack(N1, 105, i300=6))
    old = ended(ledger.progress(Revision(6)))
    assert (old.nodes, old.stragglers) == ((NodeRealised(N1, 2, 0.0),), (N2,))
    assert ended(ledger.progress(Revision(5))).complete


def test_policy_acknowledgements_are_dropped_for_node_without_endpoints() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(10), [WEB], accepted_ns=100 * MS)
    for node in (N1, N2):
        ledger.acknowledge(ack(node, 105, i300=10))
    ledger.forget_node(N1)
    ledger.forget_node(NodeName("never seen"))
    assert ended(ledger.progress(Revision(10))).stragglers == (N1,)


def test_policy_rollout_tracker_restart_keeps_acks_of_existing_nodes() -> None:
    ledger = new_ledger()
    for node in (N1, N2):
        ledger.acknowledge(ack(node, 105, i300=10))
    ledger.start(Revision(9), newest=Revision(9), nodes={N2})
    ledger.record_change(Revision(10), [WEB], accepted_ns=100 * MS)
    assert ended(ledger.progress(Revision(10))).stragglers == (N1,)


def test_identity_rollout_completes_when_affected_nodes_acknowledge() -> None:
    ledger = new_ledger()
    ledger.record_identity_change(Revision(10), [DB], frozenset({WEB}), stored_ns=100 * MS)
    ledger.acknowledge(ack(N1, 105, i300=10))
    assert ended(ledger.progress_of_identity(DB)).stragglers == (N2,)
    ledger.acknowledge(ack(N2, 106, i300=10))
    assert ended(ledger.progress_of_identity(DB)).complete
    ledger.record_identity_change(Revision(12), [DB], frozenset({WEB}), stored_ns=110 * MS)
    assert ended(ledger.progress_of_identity(DB)).stragglers == (N1, N2)


def test_identity_rollout_needs_no_node_ack_if_untracked_or_selected_by_no_policy() -> None:
    ledger = new_ledger()
    assert ended(ledger.progress_of_identity(DB)).complete
    ledger.record_identity_change(Revision(10), [DB], frozenset({WEB}), stored_ns=0)
    for number in range(REMEMBERED_IDENTITIES):
        ledger.record_identity_change(Revision(11), [Identity(1000 + number)], frozenset({WEB}), stored_ns=0)
    assert ended(ledger.progress_of_identity(DB)).complete
    assert not ended(ledger.progress_of_identity(Identity(1000))).complete


def test_identity_change_does_not_advance_policy_revision() -> None:
    ledger = new_ledger()
    ledger.record_change(Revision(8), [WEB], accepted_ns=0)
    ledger.record_identity_change(Revision(10), [DB], frozenset({WEB}), stored_ns=0)
    assert ledger.newest == Revision(8)
    ledger.start(Revision(20), Revision(8), {N1, N2})
    assert ended(ledger.progress_of_identity(DB)).complete


def test_policy_rollout_tracking_of_1000_nodes_with_100_identities_takes_under_2_mb() -> None:
    ledger, nodes = new_ledger(), [NodeName(f"n{number}") for number in range(1000)]
    subjects = {Identity(300 + number): Revision(10) for number in range(100)}
    tracemalloc.start()
    try:
        for node in nodes:
            ledger.acknowledge(Acknowledgement(node, subjects, 1, MS))
        assert tracemalloc.get_traced_memory()[0] < 2_000_000
    finally:
        tracemalloc.stop()


def test_old_policy_rollout_is_still_tracked_but_without_latency() -> None:
    ledger = new_ledger()
    for revision in range(10, 11 + TIMED_CHANGES):
        ledger.record_change(Revision(revision), [DB], accepted_ns=100 * MS)
        ledger.acknowledge(ack(N2, 100 + revision, i301=revision))
    old, second = (ended(ledger.progress(Revision(revision))) for revision in (10, 11))
    assert old.nodes == (NodeRealised(N2, 3, 0.0),)
    assert second.nodes == (NodeRealised(N2, 3, 11.0),)


def test_node_ack_received_before_policy_change_counts_toward_its_rollout() -> None:
    ledger = new_ledger()
    ledger.acknowledge(ack(N2, 104, i301=10))
    ledger.record_change(Revision(10), [DB], accepted_ns=100 * MS)
    assert ended(ledger.progress(Revision(10))).nodes == (NodeRealised(N2, 3, 4.0),)

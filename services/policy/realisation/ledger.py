"""Tracks which nodes enforce each policy revision, from their agents' acknowledgements. No I/O.

A node must acknowledge a revision if that revision changes the policy map entries of its pods. A
node that still lacks an earlier revision is waited for too, because the new revision may rely on
entries that the earlier one added.

A change of the shared rules is one change, of the subject SHARED_RULES. A node with affected pods
acknowledges either that subject or each of their identities.

A node may acknowledge a revision while it postpones some of its permissions, until other nodes have
acknowledged too. It counts as late for as long as that may deny a flow that the revision allows.

Every replica receives all acknowledgements, so any replica can report progress. A newly started
replica does not know which nodes were lagging, so each node has to confirm its state once.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass
from itertools import repeat
from typing import Final

from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import Acknowledgement, NodeRealised, Postponed, Realised
from cilia.contracts.shared_rules import SHARED_RULES
from cilia.contracts.shared_sets import is_shared_set
from cilia.runtime.concurrency.time_slice import Steps
from services.policy.realisation.cautions import Cautions
from services.policy.realisation.placement import IdentityPlacement, endpoint_counter
from services.policy.realisation.sequences import HostSequences, Sequences, SharedSetVersions, Subjects

REMEMBERED_CHANGES: Final = 4096
REMEMBERED_IDENTITIES: Final = 1024
"""The number of identities whose last change is kept. Agents wait for it before a pod is ready."""
TIMED_CHANGES: Final = 16
"""The number of recent changes for which each node's enforcement time is kept."""

MAX_LATE: Final = 256
"""Maximum number of unacknowledged changes kept per subject: the oldest and the most recent
ones.
"""

FEW_SUBJECTS: Final = 32
"""Up to this many subjects are looked up, instead of scanning all the endpoints of a node."""
NO_SEQUENCES: Final = Sequences()
KEPT_CHANGES: Final = 8
"""Each change may affect every identity, so older changes share one set."""


class AffectedSubjects:
    """The subjects of changes, by revision."""

    def __init__(self) -> None:
        self._recent: dict[Revision, Set[Identity]] = {}
        self._older: set[Identity] = set()

    def record(self, revision: Revision, subjects: Set[Identity]) -> None:
        """Record the subjects of the newest change."""
        self._recent[revision] = subjects
        if len(self._recent) > KEPT_CHANGES:
            self._older |= self._recent.pop(next(iter(self._recent)))

    def of(self, revision: Revision) -> Set[Identity]:
        """Return the subjects of a recorded change; for an old one, those of all old changes."""
        return self._recent.get(revision, self._older)


@dataclass(frozen=True, slots=True)
class RevisionChange:
    """Change of resolved policy by one revision."""

    subjects: Subjects
    accepted_ns: int
    """The Unix time at which the change was accepted."""
    stored_ns: int = 0
    """The Unix time at which this replica received the change from etcd; 0 if unknown."""
    traceparent: str = ""
    is_by_pods: bool = False
    """The cause is a change of the addresses or ports of an identity that already existed."""


UNCHANGED: Final = Revision(0), RevisionChange(Subjects(), 0)


class RealisationLedger:
    """Ledger of changes of resolved policy, and of their acknowledgements."""

    def __init__(self, places: IdentityPlacement) -> None:
        self._places = places
        self.set_holders = SharedSetVersions()
        self.hosts = HostSequences()
        self._by_policies, self._by_identities = AffectedSubjects(), AffectedSubjects()
        self._changes: OrderedDict[Revision, RevisionChange] = OrderedDict()
        self._identities: OrderedDict[Identity, tuple[Revision, RevisionChange]] = OrderedDict()
        self._unsettled: dict[Identity, list[Revision]] = {}
        """Each subject's changes, in order, that some of its nodes may not enforce yet."""
        self._unproven: set[NodeName] = set()
        self.postponed: dict[NodeName, Postponed] = {}
        self.cautions = Cautions(self._is_settled_until)
        self.absent: set[NodeName] = set()
        """The nodes whose pods a rebuilt etcd lacks. Any policy may apply to those pods."""
        self._nodes: dict[NodeName, Sequences] = {}
        self._times: OrderedDict[Revision, dict[NodeName, int]] = OrderedDict()
        """For each recent change, the Unix time in ns at which each node had fully enforced it."""
        self._timed_subjects: dict[Revision, frozenset[Identity]] = {}
        self.start_revision = Revision(0)
        """The revision at which this replica started to record changes."""
        self._newest = Revision(0)
        self._forgotten = Revision(0)
        """The newest change of an identity that is no longer remembered."""

    @property
    def is_settled(self) -> bool:
        """Whether all nodes are known to enforce all recorded policy changes."""
        return not self._unsettled

    def _is_settled_until(self, revision: Revision) -> bool:
        return not (self._unproven or self.absent) and all(each[0] > revision for each in self._unsettled.values())

    def postpones(self, node: NodeName, revision: Revision) -> bool:
        """Return True if a node may still deny a flow that a revision allows."""
        return node in self.postponed and self.postponed[node].checked < max(1, min(revision, self.newest))

    def record_postponed(self, node: NodeName, postponed: Postponed | None) -> None:
        """Record what a node postpones, if anything."""
        if postponed is None:
            self.postponed.pop(node, None)
        else:
            self.postponed[node] = postponed

    @property
    def unproven(self) -> frozenset[NodeName]:
        """The nodes that have not confirmed that they enforce :attr:`start_revision`."""
        return frozenset(self._unproven | self.absent)

    def record_absence(self, node: NodeName, *, is_absent: bool) -> None:
        """Record whether a node is absent. If it returns with pods, it has to confirm its state."""
        if is_absent:
            self.absent.add(node)
        elif node in self.absent:
            self.absent.remove(node)
            if self._places.on(node):
                self._unproven.add(node)
                self.set_holders.unknown.add(node)

    def record_confirmed(self, node: NodeName, revision: Revision, realised_ns: int) -> None:
        """Record that a node enforces all policy up to a revision."""
        here = dict.fromkeys(self._places.on(node) & self._unsettled.keys(), revision)
        here[SHARED_RULES] = revision
        self.acknowledge(Acknowledgement(node, here, 0, realised_ns, postponed=self.postponed.get(node)))
        self.set_holders.record_confirmed(node, revision)
        if revision >= self.start_revision:
            self._unproven.discard(node)

    @property
    def newest(self) -> Revision:
        """The newest revision that changed policies; 0 if there was none."""
        return next(reversed(self._changes), self._newest)

    def start(self, revision: Revision, newest: Revision, nodes: Set[NodeName]) -> None:
        """Forget all changes, because this replica has reloaded its state at ``revision``.

        Args:
            newest: The revision of the last change to any existing policy.
            nodes: The nodes that have endpoints. Acknowledgements of other nodes are dropped.
        """
        for node in self._nodes.keys() - nodes:
            self.forget_node(node)
        self._changes.clear()
        self._unsettled.clear()
        self._times.clear()
        self._timed_subjects.clear()
        self._identities.clear()
        self.cautions = Cautions(self._is_settled_until)
        self._by_policies, self._by_identities = AffectedSubjects(), AffectedSubjects()
        self._newest = newest
        self.start_revision = self._forgotten = revision
        self._unproven = set(nodes)
        self.set_holders.unknown = set(nodes)

    def record_change(
        self,
        revision: Revision,
        subjects: Iterable[Identity],
        accepted_ns: int,
        stored_ns: int = 0,
        traceparent: str = "",
        *,
        layered: Set[Identity] = frozenset(),
    ) -> None:
        """Record the shards that ``revision`` changed, and the subjects of its shared rules."""
        changed = self._changes[revision] = RevisionChange(Subjects(subjects), accepted_ns, stored_ns, traceparent)
        if SHARED_RULES in changed.subjects:
            self._by_policies.record(revision, layered)
        for subject in changed.subjects:
            unsettled = self._unsettled.setdefault(subject, [])
            unsettled.append(revision)
            del unsettled[1 : 1 - MAX_LATE]
        self._times[revision], self._timed_subjects[revision] = {}, frozenset(changed.subjects)
        if len(self._times) > TIMED_CHANGES:
            del self._timed_subjects[self._times.popitem(last=False)[0]]
        while len(self._changes) > REMEMBERED_CHANGES:
            self._changes.popitem(last=False)

    def traceparent(self, revision: Revision) -> str:
        """Return the trace context of the request behind a revision; empty if none is known."""
        return self._changes[revision].traceparent if revision in self._changes else ""

    def record_identity_change(
        self,
        revision: Revision,
        identities: Iterable[Identity],
        subjects: frozenset[Identity],
        stored_ns: int,
        *,
        is_by_pods: bool = False,
        layered: Set[Identity] = frozenset(),
    ) -> None:
        """Record the subjects whose resolved policy changed because these identities changed."""
        changed = RevisionChange(Subjects(subjects), stored_ns, stored_ns, is_by_pods=is_by_pods)
        if SHARED_RULES in subjects:
            self._by_identities.record(revision, layered)
        for identity in identities:
            self._identities[identity] = (revision, changed)
            self._identities.move_to_end(identity)
        while len(self._identities) > REMEMBERED_IDENTITIES:
            _, (self._forgotten, _) = self._identities.popitem(last=False)

    def revision_of(self, identity: Identity) -> Revision:
        """Return a revision whose resolved policy includes an identity's last change."""
        return self._identities.get(identity, UNCHANGED)[0] or self._forgotten

    def was_changed_by_pods(self, identity: Identity) -> bool:
        """Return True if a pod's address or ports caused an identity's last change.

        For example, an ``ipBlock`` stops allowing an identity that gets a pod outside the block.
        """
        return self._identities.get(identity, UNCHANGED)[1].is_by_pods

    def acknowledge(self, ack: Acknowledgement) -> None:
        """Record a node's acknowledgement. Late and duplicate messages are harmless.

        Raises:
            OverflowError: An identity or a sequence number is out of range.
        """
        node = self._nodes.get(ack.node) or self._nodes.setdefault(ack.node, Sequences())
        node.latest_ns = max(node.latest_ns, ack.realised_ns)
        now = ack.subjects
        own = {each: now[each] for each in now if each != SHARED_RULES} if SHARED_RULES in now else now
        before = node.advance(own, lambda: self._places.on(ack.node)) if own else {}
        before[SHARED_RULES], node.shared = Revision(node.shared), max(node.shared, now.get(SHARED_RULES, 0))
        self.set_holders.acknowledge(ack.node, now)
        self.hosts.acknowledge(ack.node, now)
        for revision, times in self._times.items() if ack.node in self.postponed else ():
            if ack.node in times and self.postpones(ack.node, revision):
                times[ack.node] = max(times[ack.node], ack.realised_ns)
        self.record_postponed(ack.node, ack.postponed)
        oldest = min(map(before.get, now, repeat(0)), default=0)
        for revision, subjects in reversed(self._timed_subjects.items()):
            if revision <= oldest:
                break
            if subjects.isdisjoint(now):
                continue
            if any(before.get(each, 0) < revision <= now[each] for each in subjects.intersection(now)):
                times = self._times[revision]
                times[ack.node] = max(times.get(ack.node, 0), ack.realised_ns)

    def forget_node(self, node: NodeName) -> None:
        """Forget the acknowledgements of a node that has no endpoint any more."""
        self._nodes.pop(node, None)
        self.set_holders.forget(node)
        self._unproven.discard(node)
        self.postponed.pop(node, None)
        for times in self._times.values():
            times.pop(node, None)

    def subjects_of(self, revision: Revision) -> Iterable[Identity]:
        """Return the subjects that a revision changed; all if it is not in the ledger."""
        changed = self._changes.get(revision)
        return _affected(revision, changed, self._by_policies) if changed else self._places.counts

    def progress(self, revision: Revision, excused: Set[NodeName] = frozenset()) -> Steps[Realised]:
        """Return which nodes enforce ``revision`` and all earlier revisions, and which lag.

        If the revision is no longer in the ledger, all nodes count as affected.

        Args:
            excused: Nodes that lack only changes that do not matter to the caller.
        """
        late = yield from self.find_late_nodes(revision, excused)
        changed = self._changes.get(revision) or RevisionChange(Subjects(self._places.counts), 0)
        return (yield from self._progress(revision, changed, late, _affected(revision, changed, self._by_policies)))

    def has_realised(self, node: NodeName, revision: Revision) -> bool:
        """Return True if a node has acknowledged all recorded changes up to ``revision``."""
        if self.postpones(node, revision):
            return False
        for each in self._unsettled.get(SHARED_RULES, ()):
            if each <= revision and self._lacks_shared(node, each, self._by_policies):
                return False
        behind = self._behind(node, self._unsettled.keys(), revision).items()
        return all(sequence >= _newest_until(revision, self._unsettled[subject]) for subject, sequence in behind)

    def is_confirmed(self, node: NodeName, revision: Revision) -> bool:
        """Return True if a node enforces all changes up to ``revision``, including those before
        this replica started.
        """
        return node not in self._unproven and node not in self.absent and self.has_realised(node, revision)

    def progress_of_identity(self, identity: Identity) -> Steps[Realised]:
        """Return the progress of the nodes whose policy an identity's last change affects.

        An identity that is not in the ledger changed long ago, or before this replica started.
        """
        revision, changed = self._identities.get(identity, UNCHANGED)
        subjects, holders = frozenset(changed.subjects), self.set_holders
        candidates = holders.candidates if is_shared_set(changed.subjects.highest) else ()
        late = {node for node in candidates if holders.is_behind(node, changed.subjects, revision)}
        late.update(self.hosts.find_behind(changed.subjects, revision))
        for node in (yield from self._places.nodes_with(subjects)):
            if self._behind(node, subjects, revision) or self._admits_no_identity(node):
                late.add(node)
            yield
        if SHARED_RULES in subjects:
            late |= yield from self._find_lacking_shared(revision, self._by_identities)
        return (yield from self._progress(revision, changed, late, _affected(revision, changed, self._by_identities)))

    def knows_identity(self, node: NodeName, identity: Identity) -> bool:
        """Return True if a node's enforced policy includes an identity's last change."""
        revision, changed = self._identities.get(identity, UNCHANGED)
        if changed.subjects and self._admits_no_identity(node):
            return False
        if any(each.is_behind(node, changed.subjects, revision) for each in (self.set_holders, self.hosts)):
            return False
        if SHARED_RULES in changed.subjects and self._lacks_shared(node, revision, self._by_identities):
            return False
        if len(changed.subjects) <= FEW_SUBJECTS:
            return not self._behind(node, frozenset(changed.subjects), revision)
        return not any(subject in changed.subjects for subject in self._behind(node, self._places.on(node), revision))

    def _admits_no_identity(self, node: NodeName) -> bool:
        return node in self.postponed and self.postponed[node].is_for_all_pods

    def _lacks_shared(self, node: NodeName, revision: Revision, affected: AffectedSubjects) -> bool:
        """Return True if a pod of a node may lack the change of the shared rules at a revision."""
        sequences, subjects = self._nodes.get(node, NO_SEQUENCES), affected.of(revision)
        if sequences.shared >= revision or (first := self._places.first_on(node, subjects)) is None:
            return False
        return sequences.get(first) < revision or bool(self._behind(node, subjects, revision))

    def _find_lacking_shared(self, revision: Revision, affected: AffectedSubjects) -> Steps[set[NodeName]]:
        late = set()
        for node in (yield from self._places.nodes_with(affected.of(revision))):
            if self._lacks_shared(node, revision, affected):
                late.add(node)
            yield
        return late

    def _progress(
        self, revision: Revision, changed: RevisionChange, late: Set[NodeName], subjects: Set[Identity]
    ) -> Steps[Realised]:
        since, nodes = changed.accepted_ns, []
        done = (yield from self._places.nodes_with(subjects)) - late
        count_on = yield from endpoint_counter(self._places, subjects)
        for node in sorted(done):
            milliseconds = max(0, self._realised_ns(node, revision) - since) / 1e6 if since else 0.0
            nodes.append(NodeRealised(node, count_on(node), milliseconds))
            yield
        storing = max(0, changed.stored_ns - since) / 1e6 if since else 0.0
        return Realised(revision, not late, tuple(nodes), tuple(sorted(late)), storing)

    def find_late_nodes(self, revision: Revision, excused: Set[NodeName]) -> Steps[set[NodeName]]:
        """Return the nodes that lack a change up to ``revision``, or postpone its permissions."""
        late = (yield from self.find_lagging_nodes(revision)) - excused
        return late.union(node for node in self.postponed if self.postpones(node, revision))

    def find_lagging_subjects(self, revision: Revision) -> Steps[tuple[set[NodeName], set[Identity]]]:
        """Return the nodes that may lack a denial up to ``revision``, and the subjects of those."""
        unproven, subjects = frozenset(self._unproven), set[Identity]()
        nodes = unproven | (yield from self.find_lagging_nodes(revision))
        for node in nodes:
            here = self._places.on(node)
            if node in unproven:
                subjects.update(here)
            else:
                subjects.update(self._behind(node, self._unsettled.keys(), revision))
                for each in self._unsettled.get(SHARED_RULES, ())[-KEPT_CHANGES - 1 :]:
                    subjects.update(filter(self._by_policies.of(each).__contains__, here))
            yield
        return set(nodes), subjects

    def find_lagging_nodes(self, revision: Revision) -> Steps[set[NodeName]]:
        """Return the nodes that lack a change up to ``revision``. Drop fully acknowledged
        changes.
        """
        due = {subject: _newest_until(revision, changes) for subject, changes in self._unsettled.items()}
        late, lagging = set[NodeName](), set[Identity]()
        for node in (yield from self._places.nodes_with(due.keys())):
            behind = self._behind(node, due.keys(), revision).items()
            if lacking := [each for each, sequence in behind if sequence < due[each]]:
                late.add(node)
                lagging.update(lacking)
            yield
        shared = [each for each in self._unsettled.get(SHARED_RULES, ()) if each <= revision]
        for each in shared[-KEPT_CHANGES - 1 :]:  # the first of these stands for all older changes
            if lacking_shared := (yield from self._find_lacking_shared(each, self._by_policies)):
                late |= lacking_shared
                lagging.add(SHARED_RULES)
        for subject in due.keys() - lagging:
            changes = self._unsettled.get(subject, [])
            del changes[: bisect_right(changes, due[subject])]
            if not changes:
                self._unsettled.pop(subject, None)
        return late

    def _behind(self, node: NodeName, subjects: Set[Identity], revision: Revision) -> dict[Identity, int]:
        """Return the given subjects that lag behind a revision on a node, with their sequences."""
        if len(subjects) <= FEW_SUBJECTS:
            sequences, counts = self._nodes.get(node, NO_SEQUENCES), self._places.counts
            here = (each for each in subjects if node in counts.get(each, ()))
            return {each: sequence for each in here if (sequence := sequences.get(each)) < revision}
        known = self._nodes.get(node, NO_SEQUENCES).by_subject()
        older = (each for each in self._places.on(node) if known.get(each, 0) < revision)
        return {each: known.get(each, 0) for each in older if each in subjects}

    def _realised_ns(self, node: NodeName, revision: Revision) -> int:
        """Return when a node had fully enforced a revision; 0 if that time is no longer kept."""
        times = self._times.get(revision)
        return times.get(node, self._nodes.get(node, NO_SEQUENCES).latest_ns) if times is not None else 0


def _affected(revision: Revision, changed: RevisionChange, layered: AffectedSubjects) -> Set[Identity]:
    """Return the subjects that a change affects through their own rules or the shared rules."""
    own = frozenset(changed.subjects) - {SHARED_RULES}
    if SHARED_RULES not in changed.subjects:
        return own
    return layered.of(revision) if own <= layered.of(revision) else own | layered.of(revision)


def _newest_until(revision: Revision, changes: Sequence[Revision]) -> Revision:
    """Return the newest of the sorted changes up to a revision; 0 if there is none."""
    at = bisect_right(changes, revision)
    return changes[at - 1] if at else Revision(0)

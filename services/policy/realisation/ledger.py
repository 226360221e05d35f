"""Tracks which nodes have realised each policy revision, from their acknowledgements. No I/O.

A revision affects the nodes with endpoints whose resolved policy it changed. It also affects nodes
that lag behind an earlier revision, which may already have resolved to the same entries. Every
replica receives all acknowledgements, so any replica can respond. A newly started replica does not
know which nodes were lagging, so each node has to confirm its state once.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass
from itertools import repeat
from typing import Final, Protocol

from cilia.concurrency.pace import Steps
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.realisation import Acknowledgement, NodeRealised, Realised
from cilia.contracts.shared_sets import is_shared_set
from services.policy.realisation.sequences import Sequences, Subjects
from services.policy.realisation.shared_sets import SetHolders

REMEMBERED_CHANGES: Final = 4096
REMEMBERED_IDENTITIES: Final = 1024
"""Identities whose last change is kept: agents wait for it when a pod is to be ready."""
TIMED_CHANGES: Final = 16
"""Newest changes of which it is known when each node had them in force."""

MAX_LATE: Final = 256
"""Changes of one subject that may be late and are told apart: the first, and the newest."""

FEW_SUBJECTS: Final = 32
"""Up to this many subjects are looked up, instead of scanning all the endpoints of a node."""
NOTHING: Final = Sequences()


class Places(Protocol):
    """Places where endpoints live now."""

    @property
    def counts(self) -> Mapping[Identity, Mapping[NodeName, int]]:
        """Numbers of endpoints by subject identity and node."""
        ...

    def count_on(self, node: NodeName, identities: Set[Identity]) -> int:
        """Return how many endpoints of a node have one of some identities."""
        ...

    def on(self, node: NodeName) -> Set[Identity]:
        """Return the identities that have endpoints on a node."""
        ...


@dataclass(frozen=True, slots=True)
class Changed:
    """Change of resolved policy by one revision."""

    subjects: Subjects
    accepted_ns: int
    """Unix time in ns."""
    stored_ns: int = 0
    """Unix time at which this replica heard of it from the kvstore; 0: not known."""
    traceparent: str = ""


UNCHANGED: Final = Revision(0), Changed(Subjects(), 0)


class RealisationLedger:
    """Ledger of changes of resolved policy, and of their acknowledgements."""

    def __init__(self, places: Places) -> None:
        self._places = places
        self.set_holders = SetHolders()
        self._changes: OrderedDict[Revision, Changed] = OrderedDict()
        self._identities: OrderedDict[Identity, tuple[Revision, Changed]] = OrderedDict()
        self._unsettled: dict[Identity, list[Revision]] = {}
        """Changes by subject, in order, that aren't known to be in force on all of its nodes."""
        self._unproven: set[NodeName] = set()
        self._nodes: dict[NodeName, Sequences] = {}
        self._times: OrderedDict[Revision, dict[NodeName, int]] = OrderedDict()
        """Unix times in ns at which nodes had the last of their subjects in force, by change."""
        self._timed_subjects: dict[Revision, frozenset[Identity]] = {}
        self._started = Revision(0)
        self._newest = Revision(0)

    @property
    def start_revision(self) -> Revision:
        """Revision as of which this replica began to take note of changes."""
        return self._started

    @property
    def unproven(self) -> frozenset[NodeName]:
        """Nodes of which it isn't known whether they have in force what there was at the start."""
        return frozenset(self._unproven)

    def prove(self, node: NodeName, revision: Revision, realised_ns: int) -> None:
        """Note that a node has all policy up to a revision in force."""
        here = dict.fromkeys(self._places.on(node) & self._unsettled.keys(), revision)
        self.acknowledge(Acknowledgement(node, here, 0, realised_ns))
        self.set_holders.prove(node, revision)
        if revision >= self._started:
            self._unproven.discard(node)

    @property
    def newest(self) -> Revision:
        """The newest revision that changed policies; 0 if there was none."""
        return next(reversed(self._changes), self._newest)

    def start(self, revision: Revision, newest: Revision, nodes: Set[NodeName]) -> None:
        """Forget all changes: this replica resolved everything anew as of ``revision``.

        Args:
            newest: Revision of the last change of the policies that there are.
            nodes: Nodes that have endpoints; acknowledgements of others go.
        """
        for node in self._nodes.keys() - nodes:
            self.forget_node(node)
        self._changes.clear()
        self._unsettled.clear()
        self._times.clear()
        self._timed_subjects.clear()
        self._identities.clear()
        self._newest = newest
        self._started = revision
        self._unproven = set(nodes)
        self.set_holders.unknown = set(nodes)

    def change(
        self,
        revision: Revision,
        subjects: Iterable[Identity],
        accepted_ns: int,
        stored_ns: int = 0,
        traceparent: str = "",
    ) -> None:
        """Take note of the subjects whose resolved policy ``revision`` changed."""
        changed = self._changes[revision] = Changed(Subjects(subjects), accepted_ns, stored_ns, traceparent)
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

    def change_identities(
        self, revision: Revision, identities: Iterable[Identity], subjects: frozenset[Identity], stored_ns: int
    ) -> None:
        """Take note of the subjects whose resolved policy changed with some identities."""
        changed = Changed(Subjects(subjects), stored_ns, stored_ns)
        for identity in identities:
            self._identities[identity] = (revision, changed)
            self._identities.move_to_end(identity)
        while len(self._identities) > REMEMBERED_IDENTITIES:
            self._identities.popitem(last=False)

    def acknowledge(self, ack: Acknowledgement) -> None:
        """Take note of what a node has in force; late and repeated messages do no harm.

        Raises:
            OverflowError: A subject or a sequence is no number that there can be.
        """
        node = self._nodes.setdefault(ack.node, Sequences())
        node.latest_ns = max(node.latest_ns, ack.realised_ns)
        now = ack.subjects
        before = node.advance(now, lambda: self._places.on(ack.node))
        self.set_holders.acknowledge(ack.node, now)
        oldest = min(map(before.get, now, repeat(0)), default=0)
        for revision, subjects in reversed(self._timed_subjects.items()):
            if revision <= oldest:
                break
            if any(before.get(each, 0) < revision <= now[each] for each in filter(subjects.__contains__, now)):
                times = self._times[revision]
                times[ack.node] = max(times.get(ack.node, 0), ack.realised_ns)

    def forget_node(self, node: NodeName) -> None:
        """Forget the acknowledgements of a node that has no endpoint any more."""
        self._nodes.pop(node, None)
        self.set_holders.forget(node)
        self._unproven.discard(node)
        for times in self._times.values():
            times.pop(node, None)

    def progress(self, revision: Revision) -> Steps[Realised]:
        """Return how far the nodes are with ``revision`` and all before it; where it is forgotten
        whom it concerned, all are.
        """
        late = yield from self.find_late(revision)
        changed = self._changes.get(revision) or Changed(Subjects(self._places.counts), 0)
        return (yield from self._progress(revision, changed, late))

    def has_realised(self, node: NodeName, revision: Revision) -> bool:
        """Tell whether a node lacks no change up to ``revision``."""
        behind = self._behind(node, self._unsettled.keys(), revision).items()
        return all(sequence >= _newest_until(revision, self._unsettled[subject]) for subject, sequence in behind)

    def is_proven(self, node: NodeName, revision: Revision) -> bool:
        """Tell whether a node is known to have all up to ``revision``, also of before the start."""
        return node not in self._unproven and self.has_realised(node, revision)

    def progress_of_identity(self, identity: Identity) -> Steps[Realised]:
        """Return how far the nodes are whose policy the last change of an identity concerns.

        One that isn't remembered has not changed for long, or not since this replica started.
        """
        revision, changed = self._identities.get(identity, UNCHANGED)
        subjects, holders = frozenset(changed.subjects), self.set_holders
        candidates = holders.candidates if is_shared_set(changed.subjects.highest) else ()
        late = {node for node in candidates if holders.is_behind(node, changed.subjects, revision)}
        for node in (yield from self._nodes_of(subjects)):
            if self._behind(node, subjects, revision):
                late.add(node)
            yield
        return (yield from self._progress(revision, changed, late))

    def knows_identity(self, node: NodeName, identity: Identity) -> bool:
        """Tell whether a node's policy is that of after the last change of an identity."""
        revision, changed = self._identities.get(identity, UNCHANGED)
        if self.set_holders.is_behind(node, changed.subjects, revision):
            return False
        return not any(subject in changed.subjects for subject in self._behind(node, self._places.on(node), revision))

    def _progress(self, revision: Revision, changed: Changed, late: Set[NodeName]) -> Steps[Realised]:
        subjects, since, nodes = frozenset(changed.subjects), changed.accepted_ns, []
        for node in sorted((yield from self._nodes_of(subjects)) - late):
            milliseconds = max(0, self._realised_ns(node, revision) - since) / 1e6 if since else 0.0
            nodes.append(NodeRealised(node, self._places.count_on(node, subjects), milliseconds))
            yield
        storing = max(0, changed.stored_ns - since) / 1e6 if since else 0.0
        return Realised(revision, not late, tuple(nodes), tuple(sorted(late)), storing)

    def find_late(self, revision: Revision) -> Steps[set[NodeName]]:
        """Return the nodes that lack a change up to ``revision``, and forget what is settled."""
        due = {subject: _newest_until(revision, changes) for subject, changes in self._unsettled.items()}
        late, lagging = set[NodeName](), set[Identity]()
        for node in (yield from self._nodes_of(due)):
            behind = self._behind(node, due.keys(), revision).items()
            if lacking := [each for each, sequence in behind if sequence < due[each]]:
                late.add(node)
                lagging.update(lacking)
            yield
        for subject in due.keys() - lagging:
            changes = self._unsettled.get(subject, [])
            del changes[: bisect_right(changes, due[subject])]
            if not changes:
                self._unsettled.pop(subject, None)
        return late

    def _nodes_of(self, subjects: Iterable[Identity]) -> Steps[set[NodeName]]:
        nodes = set[NodeName]()
        for subject in subjects:
            nodes.update(self._places.counts.get(subject, ()))
            yield
        return nodes

    def _behind(self, node: NodeName, subjects: Set[Identity], revision: Revision) -> dict[Identity, int]:
        """Return those of some subjects whose sequence on a node is below a revision, with it."""
        if len(subjects) <= FEW_SUBJECTS:
            sequences, counts = self._nodes.get(node, NOTHING), self._places.counts
            here = (each for each in subjects if node in counts.get(each, ()))
            return {each: sequence for each in here if (sequence := sequences.get(each)) < revision}
        known = self._nodes.get(node, NOTHING).by_subject()
        older = (each for each in self._places.on(node) if known.get(each, 0) < revision)
        return {each: known.get(each, 0) for each in older if each in subjects}

    def _realised_ns(self, node: NodeName, revision: Revision) -> int:
        """Return when the last of a node's subjects came into force; 0 if that is forgotten."""
        times = self._times.get(revision)
        return times.get(node, self._nodes.get(node, NOTHING).latest_ns) if times is not None else 0


def _newest_until(revision: Revision, changes: Sequence[Revision]) -> Revision:
    """Return the newest of some changes, in order, up to a revision; 0 if there is none."""
    at = bisect_right(changes, revision)
    return changes[at - 1] if at else Revision(0)

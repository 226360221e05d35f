"""Stores the revisions that nodes have acknowledged, by identity, host version and set. No I/O.

Those of identities are in compact arrays, so that 500,000 pairs of node and identity take a few
megabytes instead of hundreds.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from heapq import nlargest
from typing import Final, cast

from cilia.contracts.host_policy import is_host_version
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.shared_sets import is_shared_set

SPARE_SUBJECTS: Final = 32
"""Subjects kept without a known endpoint, because an acknowledgement can precede the endpoint."""
FEW_SUBJECTS: Final = 32
"""Up to this many subjects are updated in place, which is faster than rebuilding the arrays."""


class Subjects:
    """An immutable set of subject identities, in four bytes each."""

    def __init__(self, subjects: Iterable[Identity] = ()) -> None:
        self._sorted = array("I", sorted(subjects))

    @property
    def highest(self) -> int:
        """The highest subject; 0 if there is none."""
        return self._sorted[-1] if self._sorted else 0

    def __contains__(self, subject: Identity) -> bool:
        place = bisect_left(self._sorted, subject)
        return place < len(self._sorted) and self._sorted[place] == subject

    def __len__(self) -> int:
        return len(self._sorted)

    def __iter__(self) -> Iterator[Identity]:
        return cast("Iterator[Identity]", iter(self._sorted))


class Sequences:
    """The sequence that one node enforces for each subject, in twelve bytes each.

    Attributes:
        latest_ns: The Unix time at which the node last enforced a change.
        shared: The sequence of the shared rules that all of the node's subjects enforce.
    """

    def __init__(self) -> None:
        self._subjects = array("I")
        self._sequences = array("Q")
        self.latest_ns = 0
        self.shared = 0

    def advance(
        self, sequences: Mapping[Identity, Revision], present: Callable[[], Set[Identity]]
    ) -> dict[Identity, Revision]:
        """Store the sequences that are newer, and return the previous sequences of these subjects.

        Args:
            present: Returns the subjects with endpoints on the node. Others are forgotten later.

        Raises:
            OverflowError: A number is out of range. Nothing was stored.
        """
        if len(sequences) <= FEW_SUBJECTS and -1 not in (places := [*map(self._find, sequences)]):
            return self._advance_in_place(sequences, places)
        before = kept = self.by_subject()
        if not before.keys() >= sequences.keys() and len(before) > len(here := present()) + 2 * SPARE_SUBJECTS:
            spare = nlargest(SPARE_SUBJECTS, before.keys() - here, key=before.__getitem__)
            kept = {subject: before[subject] for subject in before.keys() & {*here, *spare, *sequences}}
        now = kept | {subject: sequence for subject, sequence in sequences.items() if sequence > kept.get(subject, 0)}
        subjects = sorted(now)
        self._subjects, self._sequences = array("I", subjects), array("Q", [now[each] for each in subjects])
        return {subject: before[subject] for subject in sequences.keys() & before.keys()}

    def _advance_in_place(self, sequences: Mapping[Identity, Revision], places: list[int]) -> dict[Identity, Revision]:
        before = [*map(self._sequences.__getitem__, places)]
        for place, sequence in zip(places, array("Q", map(max, before, sequences.values())), strict=True):
            self._sequences[place] = sequence
        return cast("dict[Identity, Revision]", dict(zip(sequences, before, strict=True)))

    def get(self, subject: Identity) -> int:
        """Return a subject's sequence, or 0. For many subjects, :meth:`by_subject` is faster."""
        place = self._find(subject)
        return self._sequences[place] if place >= 0 else 0

    def _find(self, subject: Identity) -> int:
        """Return a subject's index in the sorted array, or -1."""
        place = bisect_left(self._subjects, subject)
        return place if place < len(self._subjects) and self._subjects[place] == subject else -1

    def by_subject(self) -> dict[Identity, Revision]:
        """Return the sequences of all subjects that the node has acknowledged."""
        return cast("dict[Identity, Revision]", dict(zip(self._subjects, self._sequences, strict=True)))


class HostSequences:
    """The host version that each node enforces, and the sequence that it has acknowledged."""

    def __init__(self) -> None:
        self._versions: dict[NodeName, Identity] = {}
        self._sequences: dict[NodeName, int] = {}

    def put(self, node: NodeName, version: Identity, revision: int) -> None:
        """Record a node's version (0: none). It has to acknowledge only later revisions."""
        if not version:
            self._versions.pop(node, None)
            self._sequences.pop(node, None)
        elif self._versions.get(node) != version:
            self._versions[node], self._sequences[node] = version, max(revision, self._sequences.get(node, 0))

    def acknowledge(self, node: NodeName, sequences: Mapping[Identity, Revision]) -> None:
        """Record an acknowledgement."""
        if node in self._versions:
            self._sequences[node] = max(
                (self._sequences[node], *(sequences[each] for each in filter(is_host_version, sequences)))
            )

    def is_behind(self, node: NodeName, changed: Subjects, revision: Revision) -> bool:
        """Return True if a node's version lacks the change of some subjects at a revision."""
        return self._sequences.get(node, revision) < revision and self._versions[node] in changed

    def find_behind(self, changed: Subjects, revision: Revision) -> Iterator[NodeName]:
        """Yield all nodes for which :meth:`is_behind` holds."""
        if self._versions and any(map(is_host_version, changed)):
            yield from (node for node in self._versions if self.is_behind(node, changed, revision))


class SharedSetVersions:
    """The sequences of the shared sets, by node.

    A shared peer set is a list of peer identities that the policies of several pods can refer to,
    instead of each repeating it. Only the agents' acknowledgements show which nodes use a set. A
    newly started replica has missed some acknowledgements, so it waits for every node once.
    """

    def __init__(self) -> None:
        self.nodes: dict[NodeName, dict[Identity, Revision]] = {}
        self.unknown: set[NodeName] = set()
        """Nodes that may have sets from before this replica started."""

    @property
    def candidates(self) -> set[NodeName]:
        """The nodes that have or may have any set."""
        return self.unknown.union(self.nodes)

    def forget(self, node: NodeName) -> None:
        """Remove a node that has no endpoints."""
        self.nodes.pop(node, None)
        self.unknown.discard(node)

    def acknowledge(self, node: NodeName, sequences: Mapping[Identity, Revision]) -> None:
        """Record the sets in an acknowledgement. Sequence 0 means that the node has dropped one."""
        if is_shared_set(max(sequences, default=0)):
            self.unknown.discard(node)
            held = self.nodes.pop(node, {}) | {each: sequences[each] for each in filter(is_shared_set, sequences)}
            if held := {number: sequence for number, sequence in held.items() if sequence}:
                self.nodes[node] = held

    def record_confirmed(self, node: NodeName, revision: Revision) -> None:
        """Record that all sets of a node have reached a revision."""
        self.acknowledge(node, {number: max(each, revision) for number, each in self.nodes.get(node, {}).items()})

    def is_behind(self, node: NodeName, changed: Subjects, revision: Revision) -> bool:
        """Return True if a node may have one of some sets at an earlier revision."""
        if node in self.unknown:
            return is_shared_set(changed.highest)
        return any(each < revision and number in changed for number, each in self.nodes.get(node, {}).items())

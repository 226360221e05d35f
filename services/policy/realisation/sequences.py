"""Stores the policy revision that a node has acknowledged for each identity, in compact arrays.

500,000 pairs of node and identity take a few megabytes instead of hundreds.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from heapq import nlargest
from typing import Final, cast

from cilia.contracts.ids import Identity, Revision

SPARE_SUBJECTS: Final = 32
"""Subjects kept without a known endpoint, because an acknowledgement can precede the endpoint."""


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
        """Store the sequences that are newer, and return all previous sequences.

        Args:
            present: Returns the subjects with endpoints on the node. Others are forgotten later.

        Raises:
            OverflowError: A number is out of range. Nothing was stored.
        """
        before = kept = self.by_subject()
        if not before.keys() >= sequences.keys() and len(before) > len(here := present()) + 2 * SPARE_SUBJECTS:
            spare = nlargest(SPARE_SUBJECTS, before.keys() - here, key=before.__getitem__)
            kept = {subject: before[subject] for subject in before.keys() & {*here, *spare, *sequences}}
        now = kept | {subject: sequence for subject, sequence in sequences.items() if sequence > kept.get(subject, 0)}
        self._subjects, self._sequences = array("I", list(now)), array("Q", list(now.values()))
        return before

    def get(self, subject: Identity) -> int:
        """Return a subject's sequence, or 0. For many subjects, :meth:`by_subject` is faster."""
        try:
            return self._sequences[self._subjects.index(subject)]
        except ValueError:
            return 0

    def by_subject(self) -> dict[Identity, Revision]:
        """Return the sequences of all subjects that the node has acknowledged."""
        return cast("dict[Identity, Revision]", dict(zip(self._subjects, self._sequences, strict=True)))

"""Stores sequence numbers per subject in compact arrays.

500,000 pairs of node and subject take a few megabytes instead of hundreds.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import cast

from cilia.contracts.ids import Identity, Revision


class Subjects:
    """Set of subject identities that never changes: four bytes each."""

    def __init__(self, subjects: Iterable[Identity] = ()) -> None:
        self._sorted = array("I", sorted(subjects))

    def __contains__(self, subject: Identity) -> bool:
        place = bisect_left(self._sorted, subject)
        return place < len(self._sorted) and self._sorted[place] == subject

    def __iter__(self) -> Iterator[Identity]:
        return map(Identity, self._sorted)


class Sequences:
    """Sequences that one node has in force, by subject: twelve bytes each.

    Attributes:
        latest_ns: Unix time in ns at which something came into force there last.
    """

    def __init__(self) -> None:
        self._subjects = array("I")
        self._sequences = array("Q")
        self.latest_ns = 0

    def advance(self, subject: Identity, sequence: Revision) -> Revision:
        """Take note of a sequence, if it is newer; return the one before, 0 if there was none.

        Raises:
            OverflowError: One of them is no number that there can be.
        """
        place = bisect_left(self._subjects, subject)
        if place == len(self._subjects) or self._subjects[place] != subject:
            self._subjects.insert(place, subject)
            self._sequences.insert(place, 0)
        before = self._sequences[place]
        self._sequences[place] = max(before, sequence)
        return Revision(before)

    def by_subject(self) -> dict[Identity, Revision]:
        """Return all sequences; a subject of which nothing was ever in force is not there."""
        return cast("dict[Identity, Revision]", dict(zip(self._subjects, self._sequences, strict=True)))

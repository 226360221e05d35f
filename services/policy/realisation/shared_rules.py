"""Remembers which identities the recent changes of the shared rules may affect. No I/O."""

from collections.abc import Set
from typing import Final

from cilia.contracts.ids import Identity, Revision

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

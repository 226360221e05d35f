"""Keeps the latest policy updates and deletions in memory, for the policy events in Hubble's API.

Agents fetch the list with the request ``policy.edits``. They cannot derive it themselves, because
they receive only policy map entries, not the policies.
"""

from collections import deque
from collections.abc import Collection, Mapping
from itertools import accumulate, islice
from typing import Final

from msgspec import DecodeError, Struct
from msgspec.json import decode

from cilia.contracts.policy_edits import MAX_EDITS, MAX_IDENTITIES, EditsListed, PolicyEdit
from cilia.contracts.tables import PolicyObject
from services.policy.resolution.stored import StoredPolicy

PAGE_EDITS: Final = 200
MAX_LABEL_CHARACTERS: Final = 512
"""Total length of an edit's labels, so that a page fits into a bus message."""


class _Label(Struct):
    key: str
    value: object = None
    source: object = None

    def __str__(self) -> str:
        return f"{self.source or 'unspec'}:{self.key}" + (f"={self.value}" if self.value else "")


class _Rule(Struct):
    labels: tuple[_Label, ...] | None = None


class _Document(Struct):
    spec: _Rule | None = None
    specs: tuple[_Rule, ...] | None = None


class Journal:
    """The latest MAX_EDITS edits, sorted by revision and key."""

    def __init__(self) -> None:
        self._edits = deque[PolicyEdit](maxlen=MAX_EDITS)

    def reset(self, stored: Mapping[str, StoredPolicy]) -> None:
        """Start again with the last update of each stored policy."""
        self._edits.clear()
        for revision, key in sorted((each.revision, key) for key, each in stored.items())[-MAX_EDITS:]:
            self.record(revision, {key: stored[key].row}, {}, None)

    def record(
        self,
        revision: int,
        changes: Mapping[str, PolicyObject | None],
        before: Mapping[str, StoredPolicy],
        subjects: Collection[int] | None,
    ) -> None:
        """Add a revision's changes, in which None is a deletion. CIDR groups are left out."""
        identities = None if subjects is None or len(subjects) > MAX_IDENTITIES else tuple(subjects)
        for key, after in sorted(changes.items()):
            row = after or (before[key].row if key in before else None)
            if row and row.kind.endswith("NetworkPolicy"):
                self._edits.append(PolicyEdit(revision, key, *_read_rules(row), after is None, identities))

    def page(self, after: tuple[int, str], revision: int) -> EditsListed:
        """Return the edits that follow a revision and key; ``revision`` is the current one."""
        found = tuple(islice((each for each in self._edits if (each.revision, each.key) > after), PAGE_EDITS + 1))
        return EditsListed(found[:PAGE_EDITS], len(found) > PAGE_EDITS, revision)


def _read_rules(row: PolicyObject) -> tuple[int, tuple[str, ...]]:
    """Return the number of a policy's rules, and their labels."""
    try:
        document = decode(row.document, type=_Document)
    except (DecodeError, RecursionError):  # the resolver reports unreadable policies
        return 0, ()
    rules = [*filter(None, (document.spec, *(document.specs or ())))]
    labels = tuple(dict.fromkeys(str(label) for rule in rules for label in rule.labels or ()))
    return len(rules), labels[: sum(total <= MAX_LABEL_CHARACTERS for total in accumulate(map(len, labels)))]

"""A policy change, and the policy map entries that it needs, counted before it is stored."""

from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.names import NameLists

DesiredPolicies = Mapping[str, PolicyObject | None]
"""The desired policies by key; None deletes a policy."""


@dataclass(frozen=True, slots=True)
class EntriesNeeded:
    """The number of entries that a node's policy map needs for a change.

    Attributes:
        before: Entries before the change.
        afterwards: Entries after the change.
        peak: Entries during the update, while old and new entries coexist.
    """

    before: int
    afterwards: int
    peak: int

    def fits(self, capacity: int) -> bool:
        """Return True if the change fits into a map, or ends the map's overflow."""
        return self.peak <= capacity or self.afterwards <= capacity < self.before


@dataclass(frozen=True, slots=True)
class Extent:
    """What a change may affect in the shared form, in which entries are counted only on demand."""

    subjects: frozenset[Identity]
    """Includes the changed shared sets."""
    max_entries: int
    """Upper bound of any one subject's old and new entries together."""
    set_entries: int
    """Entries of all shared sets."""
    may_change_names: bool
    layer7_policies: frozenset[str]
    """The changed policies that have HTTP or TLS rules."""


@dataclass(frozen=True, slots=True)
class EntryCounts:
    """The numbers of entries of the affected subjects, before and after a change."""

    before: Mapping[Identity, int]
    after: Mapping[Identity, int]
    names_before: Mapping[Identity, NameLists] = field(default_factory=dict)
    """The previous name patterns of the subjects for which they change."""
    new_names: Set[NameLists] = frozenset()
    """The name patterns of each spec in which they are new."""
    layer7_problem: tuple[str, str] | None = None
    """A changed policy whose HTTP and TLS rules do not fit, and the reason."""
    sets_of: Callable[[Identity], tuple[Identity, ...]] | None = None
    """Returns a subject's shared peer sets after the change; None if no subject has any."""
    extent: Extent | None = None
    """In the shared form, this replaces the numbers and names by subject."""

"""Interface for dry runs that count each subject's map entries before a change is stored."""

from collections import Counter
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field
from typing import Protocol

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyObject
from cilia.policy.engine.names import NameLists

DesiredPolicies = Mapping[str, PolicyObject | None]
"""Policies by key as they shall be; None for one that is to go."""


@dataclass(frozen=True, slots=True)
class Sizes:
    """Entries of the subjects that a change concerns, before and after."""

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


class Trials(Protocol):
    """The engine, as far as changes are tried on it."""

    def size(self, subject: Identity) -> int:
        """Return how many entries a subject has once all that is on trial is made."""
        ...

    def names_of(self, subject: Identity) -> NameLists:
        """Return a subject's lists of name patterns, with all changes that are on trial."""
        ...

    def try_sizes(self, desired: DesiredPolicies) -> Sizes:
        """Try a change on top of those on trial; return what it would do to the number of
        entries.
        """
        ...

    def try_cookies(self, desired: DesiredPolicies, subject: Identity) -> Counter[int]:
        """Return how many entries of a subject each policy would have, by cookie."""
        ...

    def drop_trial(self, desired: DesiredPolicies) -> None:
        """Take a trial back: the change will not be made."""
        ...

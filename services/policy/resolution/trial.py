"""Interface for counting the policy map entries that a change needs, before it is stored."""

from collections import Counter
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field
from typing import Protocol

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyObject
from cilia.policy.engine.names import NameLists

DesiredPolicies = Mapping[str, PolicyObject | None]
"""The desired policies by key; None deletes a policy."""


@dataclass(frozen=True, slots=True)
class Sizes:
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


class Trials(Protocol):
    """The engine's interface for trials: changes that are applied before they are stored."""

    def size(self, subject: Identity) -> int:
        """Return a subject's number of entries, including all pending trials."""
        ...

    def names_of(self, subject: Identity) -> NameLists:
        """Return a subject's lists of name patterns, including all pending trials."""
        ...

    def try_sizes(self, desired: DesiredPolicies) -> Sizes:
        """Apply a change on top of the pending trials, and return its effect on map sizes."""
        ...

    def try_cookies(self, desired: DesiredPolicies, subject: Identity) -> Counter[int]:
        """Return how many entries of a subject each policy would have, by cookie."""
        ...

    def drop_trial(self, desired: DesiredPolicies) -> None:
        """Roll back the trial of a change that will not be stored."""
        ...

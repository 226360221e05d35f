"""A policy change, and the policy map entries that it needs, counted before it is stored."""

from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyObject
from cilia.policy.engine.names import NameLists

DesiredPolicies = Mapping[str, PolicyObject | None]
"""The desired policies by key; None deletes a policy."""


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

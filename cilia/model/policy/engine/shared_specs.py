"""Decides which specs belong to the shared layer."""

from typing import Final

from cilia.contracts.labels import NAMESPACE
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.rules import Operator
from cilia.model.policy.engine.selectors import COMMON_KEYS, tests_only_labels

MIN_SHARED_SUBJECTS: Final = 256
"""Number of identities from which a spec is shared although its subjects need a certain label."""


def should_share(bound: BoundSpec) -> bool:
    """Return True if a spec has enough subjects to be sent to every agent."""
    subject = bound.spec.subject
    needed = [each for each in subject.requirements if each.operator in (Operator.IN, Operator.EXISTS)]
    if any(each.key == NAMESPACE and len(each.values) == 1 for each in needed):
        return False
    is_wide = all(each.key in COMMON_KEYS and not (each.key == NAMESPACE and each.values) for each in needed)
    return (
        (is_wide or len(bound.subject.members) >= MIN_SHARED_SUBJECTS)
        and bound.is_separable
        and tests_only_labels(subject)
    )

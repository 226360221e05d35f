"""Finds the shared sets that layered subjects may refer to, without merging their rules."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Set
from weakref import WeakKeyDictionary

from cilia.contracts.ids import Identity
from cilia.model.policy.engine.bound_specs import BoundSpec, BoundSpecs
from cilia.model.policy.engine.group_keys import GroupKey
from cilia.model.policy.engine.groups import Group, shared_set_without
from cilia.model.policy.engine.peer_classes import split_members
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import Selection

_Excluded = frozenset[tuple[bool, Selection]]
"""Selectors of the pods that are denied or must authenticate, each with True for egress."""


class Exclusion:
    """Layered subjects that have the same shared sets."""

    def __init__(self, excluded: _Excluded) -> None:
        self.excluded = excluded
        self.subjects: set[Identity] = set()
        self.shared_sets = {
            direction: shared_set_without(frozenset(each for egress, each in excluded if egress is direction))
            for direction in {egress for egress, _ in excluded}
        }


class Exclusions:
    """The exclusions of all layered subjects.

    The few sets that follow from shared specs alone exist even if no rule allows all pods, so those
    subjects are assigned in bulk. Subjects whose own specs limit pods are examined one by one.
    """

    def __init__(self, index: SelectorIndex, specs: BoundSpecs) -> None:
        self._index, self._specs = index, specs
        self._limiting: set[BoundSpec] = set()
        self._opening: set[tuple[Selection, bool]] = set()
        """The subjects and directions of the shared rules for all pods."""
        self._exclusions: dict[_Excluded, Exclusion] = {}
        self._of_spec: WeakKeyDictionary[BoundSpec, _Excluded] = WeakKeyDictionary()
        self.of_subject: dict[Identity, Exclusion] = {}

    def update(
        self,
        shared: Collection[BoundSpec],
        stale: Set[Identity],
        *,
        layered: Set[Identity],
        with_own_limits: Set[Identity],
    ) -> set[Exclusion]:
        """Reassign subjects, and return the exclusions that may have gained or lost some.

        Args:
            shared: All shared specs.
            stale: The identities that may have changed.
        """
        limiting = {each for each in shared if each.limited}
        opening = {(each.subject, egress) for each in shared for egress in each.directions_for_all_pods}
        pending = set(stale)
        pending.update(*(each.subject.members for each in limiting ^ self._limiting))
        pending.update(*(subject.members & with_own_limits for subject, _ in opening ^ self._opening))
        self._limiting, self._opening = limiting, opening
        touched = {*map(self.of_subject.pop, self.of_subject.keys() & pending)}
        for exclusion in touched:
            exclusion.subjects -= exclusion.subjects & pending
        for excluded, subjects in self._classify(set(layered & pending), with_own_limits):
            if excluded:
                exclusion = self._exclusions[excluded] = self._exclusions.get(excluded) or Exclusion(excluded)
                exclusion.subjects |= subjects
                self.of_subject.update(dict.fromkeys(subjects, exclusion))
                touched.add(exclusion)
        for exclusion in touched:
            if not exclusion.subjects:
                del self._exclusions[exclusion.excluded]
        return touched

    def _classify(
        self, subjects: set[Identity], with_own_limits: Set[Identity]
    ) -> Iterator[tuple[_Excluded, set[Identity]]]:
        for subject in subjects & with_own_limits:
            subjects.remove(subject)
            specs = self._specs.of_subject(self._index.selecting(subject))
            directions = {egress for each in specs for egress in each.directions_for_all_pods}
            excluded = self._excluded_by(each for each in specs if each.limited)
            yield frozenset(each for each in excluded if each[0] in directions), {subject}
        selected = {each.subject: each.subject.members & subjects for each in self._limiting}
        for selectors, members in split_members(selected).items():
            yield self._excluded_by(each for each in self._limiting if each.subject in selectors), members

    def _excluded_by(self, specs: Iterable[BoundSpec]) -> _Excluded:
        """Examine each policy apart, because only its own specs can make a selector redundant."""
        by_policy, found = defaultdict[str, list[BoundSpec]](list), set[tuple[bool, Selection]]()
        for each in specs:
            by_policy[each.policy].append(each)
        for first, *others in by_policy.values():
            if first not in self._of_spec:
                self._of_spec[first] = _find_excluded(first)
            found |= _find_excluded(first, *others) if others else self._of_spec[first]
        return frozenset(found)


def _find_excluded(*specs: BoundSpec) -> _Excluded:
    group = Group(GroupKey(frozenset(specs), open_ingress=False, open_egress=False, admits_host=False))
    return frozenset((egress, each) for egress in (False, True) for each in group.find_denied(egress=egress))

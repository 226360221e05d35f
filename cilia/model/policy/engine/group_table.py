"""Keeps the groups in use and their subjects, and counts the peers of their classes."""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Set
from weakref import WeakKeyDictionary

from cilia.contracts.identities import is_any_pod
from cilia.contracts.ids import Identity
from cilia.model.policy.engine.base_group import BaseGroup
from cilia.model.policy.engine.comparison import Comparison, PeerChanges
from cilia.model.policy.engine.differences import Difference
from cilia.model.policy.engine.group_keys import GroupKey
from cilia.model.policy.engine.groups import Group, MergeCache
from cilia.model.policy.engine.layers import EncodedSpecs, Layer, LayerKey
from cilia.model.policy.engine.peer_classes import Criteria, PeerClass, PeerClasses
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import ANY_POD, PeerInfo, Selection


class GroupTable:
    """All groups by key. Groups with the same criteria share their peer classes."""

    def __init__(self, index: SelectorIndex) -> None:
        self._index = index
        self._merges: MergeCache = {}
        self._encoded: EncodedSpecs = WeakKeyDictionary()
        self._idle: set[BaseGroup] = set()
        self._groups: dict[Hashable, BaseGroup] = {}
        self._classes: dict[Criteria, PeerClasses] = {}
        self._sharing: defaultdict[PeerClasses, set[BaseGroup]] = defaultdict(set)
        self._using: defaultdict[Selection, set[PeerClasses]] = defaultdict(set)
        self.of_subject: dict[Identity, BaseGroup] = {}
        self.keeps_unused = False
        self._kept: dict[tuple[BaseGroup, int, BaseGroup, int], Difference] = {}
        """Differences between kept groups. Each group is followed by its count of moved peers."""

    def __iter__(self) -> Iterator[BaseGroup]:
        return iter(self._groups.values())

    def group_for(self, key: GroupKey | LayerKey) -> BaseGroup:
        """Return the group with a key, and add it if it is new."""
        group = self._groups.get(key)
        if group is None:
            group = Layer(key, self._encoded) if isinstance(key, LayerKey) else Group(key, self._merges)
            self._groups[key] = group
            group.classes = self._classes_by(group.criteria)
            self._sharing[group.classes].add(group)
            if group.classes.ordinary and group.has_rows(group.classes.ordinary):
                group.classes.ordinary = None
        return group

    def build_detached(self, key: GroupKey) -> Group:
        """Return a group that is valid only until the next change."""
        group = Group(key, self._merges)
        group.count_peers(group.criteria.find_members(self._index))
        return group

    def assign(self, groups: Mapping[Identity, BaseGroup | None]) -> dict[Identity, BaseGroup | None]:
        """Put subjects into groups, or into none. Return the old group of each that moved."""
        before: dict[Identity, BaseGroup | None] = {}
        for subject, new in groups.items():
            old = self.of_subject.get(subject)
            if old is new:
                continue
            before[subject] = old
            if old is not None:
                old.subjects.discard(subject)
                del self.of_subject[subject]
            if new is not None:
                new.subjects.add(subject)
                self.of_subject[subject] = new
        return before

    def drop_unused(self, left: Iterable[BaseGroup | None]) -> None:
        """Drop the groups that stayed unused in this batch, and remember the newly unused."""
        emptied = {group for group in left if group is not None and not group.subjects}
        if self.keeps_unused:
            self._idle |= emptied
            return
        self._kept.clear()
        while self._idle:  # freeing thousands at once would keep other threads from running
            group = self._idle.pop()
            if not group.subjects and group not in emptied:
                self._drop_group(group)
        self._idle = emptied

    def _classes_by(self, criteria: Criteria) -> PeerClasses:
        classes = self._classes.get(criteria)
        if classes is None:
            members = criteria.find_members(self._index)
            classes = self._classes[criteria] = PeerClasses(criteria, {each: len(members[each]) for each in members})
            if not criteria.by_ports:
                classes.ordinary = criteria.classify(ANY_POD, self._index.seen(ANY_POD))
            for selection in criteria.selections:
                self._using[selection].add(classes)
        return classes

    def _drop_group(self, group: BaseGroup) -> None:
        if self._groups.get(group.key) is group:
            del self._groups[group.key]
        sharing = self._sharing[group.classes]
        sharing.discard(group)
        if sharing:
            return
        del self._sharing[group.classes], self._classes[group.criteria]
        for selection in group.criteria.selections:
            self._using[selection].discard(group.classes)
            if not self._using[selection]:
                del self._using[selection]

    def move_peers(self, moves: PeerChanges) -> dict[PeerClasses, tuple[PeerClass, ...]]:
        """Update the class sizes for changed peers. Return the previously non-empty classes."""
        present: dict[PeerClasses, tuple[PeerClass, ...]] = {}
        for identity, (before, now) in moves.items():
            concerned = affected_selectors(before, now)
            users, seen = self._classes_using(concerned), before or now
            if seen and not (before and now) and not seen.remoteness and is_any_pod(identity):
                # Thousands of groups may allow all pods. For most of them, only a count changes.
                for classes in users - self._classes_using(concerned - self._index.selecting(ANY_POD)):
                    if classes.ordinary:
                        classes.sizes[classes.ordinary] += 1 if now else -1
                        users.remove(classes)
            for classes in users:
                present.setdefault(classes, classes.present)
                classes.move(classes.criteria.classify(identity, before), classes.criteria.classify(identity, now))
        return present

    def _classes_using(self, selections: Iterable[Selection]) -> set[PeerClasses]:
        return set[PeerClasses]().union(*(self._using.get(each, ()) for each in selections))

    def compare(
        self, groups_before: Mapping[Identity, BaseGroup | None], comparison: Comparison
    ) -> dict[Identity, Difference]:
        """Return the differences of the subjects that were regrouped or whose peers moved."""
        known: dict[tuple[BaseGroup | None, BaseGroup | None], Difference] = {}
        subjects = [(subject, old, self.of_subject.get(subject)) for subject, old in groups_before.items()]
        subjects += (
            (subject, group, group)
            for classes in comparison.present_before
            for group in self._sharing[classes]
            for subject in group.subjects
            if subject not in groups_before
        )
        differences = {}
        for subject, old, new in subjects:
            difference = known.get((old, new))
            if difference is None:
                difference = known[old, new] = self._compare_pair(old, new, comparison)
            if difference:
                differences[subject] = difference
        return differences

    def _compare_pair(self, old: BaseGroup | None, new: BaseGroup | None, comparison: Comparison) -> Difference:
        if not (self.keeps_unused and old and new) or comparison.moves:
            return comparison.compare(old, new)
        key = old, old.classes.moves, new, new.classes.moves
        if key not in self._kept:
            self._kept[key] = comparison.compare(old, new)
        return self._kept[key]


def affected_selectors(before: PeerInfo | None, now: PeerInfo | None) -> Set[Selection]:
    """Return the selectors whose groups are affected by a peer's change."""
    if before is None or now is None or before._replace(selecting=now.selecting) != now:
        return frozenset[Selection]().union(*(seen.selecting for seen in (before, now) if seen is not None))
    return before.selecting ^ now.selecting

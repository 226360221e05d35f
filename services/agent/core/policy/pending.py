"""Queues policy changes until they are written to the BPF maps, and groups the identities whose
policies must change together. No I/O.
"""

from collections.abc import Callable, Iterable

from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import is_shared_set


class PendingGroups:
    """Groups of identities. Each is activated atomically, so no flow sees half of a change."""

    def __init__(self) -> None:
        self._groups: list[set[Identity]] = []

    def add(self, identities: Iterable[Identity]) -> None:
        """Add identities that changed together. Groups that overlap are merged.

        Each shared set is a group of its own, because identities wait until it is written.
        """
        group = set(identities)
        sets = set(filter(is_shared_set, group))
        for number in sets:
            self._merge({number})
        self._merge(group - sets)

    def _merge(self, group: set[Identity]) -> None:
        apart = []
        for each in self._groups:
            if each.isdisjoint(group):
                apart.append(each)
            else:
                group |= each
        if group:
            self._groups = [*apart, group]

    def contains_any(self, identities: Iterable[Identity]) -> bool:
        """Return True if any of these identities is pending."""
        requested = set(identities)
        return not all(requested.isdisjoint(group) for group in self._groups)

    def take(self, is_free: Callable[[Identity], bool]) -> set[Identity]:
        """Remove and return the groups whose identities are all free. ``is_free`` may add more."""
        free = {each: is_free(each) for group in self._groups for each in group}
        groups, self._groups, ready = self._groups, [], set[Identity]()
        for group in groups:
            if all(map(free.get, group)):
                ready |= group
            else:
                self._groups.append(group)
        return ready

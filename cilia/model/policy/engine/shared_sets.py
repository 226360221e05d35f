"""Tracks which identities are allowed by policies of the form "allow all pods except these".

Those identities form a *shared set* (:mod:`cilia.contracts.shared_sets`), whose ID is a hash of the
deny rules' selectors. If two hashes collide, the two sets are merged. That changes no verdict,
because a denied identity also has its own deny entry in each affected policy map.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import WORD_BITS, word_entry, word_key
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.model.policy.engine.base_group import BaseGroup, SharedSet
from cilia.model.policy.engine.differences import Difference, PeersChanged
from cilia.model.policy.engine.exclusions import Exclusion
from cilia.model.policy.engine.mapstate import NO_ENTRIES, Entries, Match
from cilia.model.policy.engine.selector_index import SelectorIndex

_MATCH_ALL: Final = Match(False, 0, 0, 0)


@dataclass(slots=True)
class _Members:
    users: dict[SharedSet, set[BaseGroup | Exclusion]] = field(default_factory=dict)
    words: dict[int, int] = field(default_factory=dict)
    """The words of the bitmap that are not zero, by index."""


class SharedSets:
    """The shared sets that any subject refers to."""

    def __init__(self, index: SelectorIndex) -> None:
        self._index = index
        self._sets: dict[Identity, _Members] = {}

    @property
    def numbers(self) -> Collection[Identity]:
        """The numbers of all sets."""
        return self._sets.keys()

    def size(self, number: Identity) -> int:
        """Return the number of rows of a set; 0 if there is no such set."""
        return len(self._sets[number].words) if number in self._sets else 0

    def rows(self, number: Identity) -> dict[PolicyKey, PolicyEntry]:
        """Return the rows of a set.

        Raises:
            KeyError: There is no such set.
        """
        return {word_key(index): word_entry(bits) for index, bits in self._sets[number].words.items()}

    def update(
        self, groups: Iterable[BaseGroup | Exclusion], peers: Collection[Identity]
    ) -> dict[Identity, Difference]:
        """Apply a batch of changes, and return the difference of each set that it changes.

        Args:
            groups: Groups that have gained or lost subjects.
            peers: Identities that were added, removed or are now selected differently.
        """
        redefined = {each.number for group in groups for each in group.shared_sets.values() if self._use(each, group)}
        differences = {}
        for number in tuple(self._sets if peers else redefined):
            members = self._sets[number]
            words = self._all_words(members) if number in redefined else self._words_of(members, peers)
            if difference := _update_bitmap(members.words, words):
                differences[number] = difference
            if not members.users:
                del self._sets[number]
        return differences

    def _use(self, shared: SharedSet, group: BaseGroup | Exclusion) -> bool:
        """Add or remove a user of a set; returns True if it is the first or the last."""
        users = self._sets.setdefault(shared.number, _Members()).users
        is_new = shared not in users
        groups = users.setdefault(shared, set())
        (groups.add if group.subjects else groups.discard)(group)
        if not groups:
            del users[shared]
        return is_new or not groups

    def _all_words(self, members: _Members) -> dict[int, int]:
        words = dict.fromkeys(members.words, 0)
        for shared in members.users:
            for identity in self._index.local_pods().difference(*(each.members for each in shared.excluded)):
                index, bit = divmod(identity, WORD_BITS)
                words[index] = words.get(index, 0) | 1 << bit
        return words

    def _words_of(self, members: _Members, peers: Iterable[Identity]) -> dict[int, int]:
        words: dict[int, int] = {}
        for identity in peers:
            index, bit = divmod(identity, WORD_BITS)
            is_pod = self._index.peer(identity) is not None and identity not in self._index.others
            selecting = self._index.selecting(identity)
            is_member = is_pod and any(each.excluded.isdisjoint(selecting) for each in members.users)
            words[index] = words.get(index, members.words.get(index, 0)) & ~(1 << bit) | is_member << bit
        return words


def _update_bitmap(bitmap: dict[int, int], words: Mapping[int, int]) -> Difference:
    changes = []
    for index, bits in words.items():
        before = bitmap.pop(index, 0)
        if bits:
            bitmap[index] = bits
        if bits != before:
            changes.append(PeersChanged((word_key(index).identity,), _bitmap_entries(before), _bitmap_entries(bits)))
    return Difference(tuple(changes))


def _bitmap_entries(bits: int) -> Entries:
    return {_MATCH_ALL: word_entry(bits)} if bits else NO_ENTRIES

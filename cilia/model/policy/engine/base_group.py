"""Holds the rows that several subjects have in common, by class of peers."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Hashable, Mapping
from typing import Final, NamedTuple

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.model.policy.engine.mapstate import Entries
from cilia.model.policy.engine.peer_classes import Criteria, PeerClass, PeerClasses
from cilia.model.policy.engine.peersets import Layout
from cilia.model.policy.engine.selectors import Selection

_NO_CLASSES: Final = PeerClasses(Criteria(frozenset(), by_ports=False), {})


class SharedSet(NamedTuple):
    """All local pod identities except those that some selectors select."""

    number: Identity
    excluded: frozenset[Selection]


class BaseGroup(ABC):
    """Subjects with the same rows: merged entries (:mod:`~.groups`) or a layer (:mod:`~.layers`).

    Attributes:
        fixed: The rows that do not depend on the cluster's identities, by pseudo-identity.
        criteria: The selectors and named ports that distinguish the group's peers.
        classes: The sizes of the peer classes, which the engine keeps up to date.
        shared_sets: The set to which the entries for every pod are limited, by direction.
    """

    key: Hashable
    shared_sets: Mapping[bool, SharedSet] = {}

    def __init__(self, criteria: Criteria, fixed: Mapping[Identity, Entries]) -> None:
        self.subjects: set[Identity] = set()
        self.fixed = fixed
        self.criteria = criteria
        self.classes = _NO_CLASSES
        self._layout: tuple[tuple[PeerClass, ...], Layout[PeerClass]] | None = None
        self._size = -1, 0

    @abstractmethod
    def has_rows(self, peers: PeerClass) -> bool:
        """Return True if each peer of a class needs rows of its own."""

    @abstractmethod
    def _arrange(self, present: tuple[PeerClass, ...]) -> Layout[PeerClass]: ...

    @property
    def size(self) -> int:
        """Number of rows."""
        if self._size[0] != self.classes.moves:
            layout, sizes = self.lay_out(self.classes.present), self.classes.sizes
            shared = sum(map(len, self.fixed.values())) + layout.shared
            self._size = self.classes.moves, shared + sum(len(rows) * sizes[each] for each, rows in layout.rows.items())
        return self._size[1]

    def lay_out(self, present: tuple[PeerClass, ...]) -> Layout[PeerClass]:
        """Return the layout of the rows for these non-empty peer classes."""
        if self._layout is None or self._layout[0] is not present:
            self._layout = present, self._arrange(present)
        return self._layout[1]

    def count_peers(self, members: Mapping[PeerClass, Collection[Identity]]) -> None:
        """Give the group peer classes of its own, with these members."""
        self.classes = PeerClasses(self.criteria, {each: len(some) for each, some in members.items()})

    def rows(self, members: Mapping[PeerClass, Collection[Identity]]) -> dict[PolicyKey, PolicyEntry]:
        """Return every row, given the members of each class."""
        layout = self.lay_out(self.classes.present)
        parts: list[tuple[Collection[Identity], Entries]] = [
            ((number,), entries) for number, entries in (*self.fixed.items(), *layout.sets.items())
        ]
        parts += ((members[peers], entries) for peers, entries in layout.rows.items())
        return {
            PolicyKey(egress, identity, protocol, port, bits): entry
            for identities, entries in parts
            for (egress, protocol, port, bits), entry in entries.items()
            for identity in identities
        }

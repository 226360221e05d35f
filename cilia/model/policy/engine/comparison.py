"""Computes how a batch of updates changes the policy map of pods with the same policies. No I/O."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from cilia.contracts.ids import Identity
from cilia.model.policy.engine.base_group import BaseGroup
from cilia.model.policy.engine.differences import Difference, PeersChanged
from cilia.model.policy.engine.group_keys import GroupKey
from cilia.model.policy.engine.groups import Group
from cilia.model.policy.engine.mapstate import NO_ENTRIES, Entries
from cilia.model.policy.engine.peer_classes import Criteria, PeerClass, PeerClasses, Remainder
from cilia.model.policy.engine.peersets import Layout
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import PeerInfo

PeerChanges = Mapping[Identity, tuple[PeerInfo | None, PeerInfo | None]]
"""The old and new state of each changed peer. None means that the peer does not exist."""

MAX_CACHED_CRITERIA: Final = 512
NO_GROUP: Final = Group(GroupKey(frozenset(), open_ingress=False, open_egress=False, admits_host=False))


@dataclass(frozen=True)
class Comparison:
    """Compares policy map entries before and after one batch of events.

    Attributes:
        moves: Peers that the batch changed.
        present_before: The previously non-empty peer classes, wherever the batch moved a peer.
    """

    index: SelectorIndex
    moves: PeerChanges
    present_before: Mapping[PeerClasses, tuple[PeerClass, ...]]
    _members: dict[tuple[Criteria, bool], Mapping[PeerClass, Collection[Identity]]] = field(default_factory=dict)

    @cached_property
    def _moved_peers(self) -> frozenset[Identity]:
        return frozenset(self.moves)

    def compare(self, old: BaseGroup | None, new: BaseGroup | None) -> Difference:
        """Compare the entries of ``old`` before the batch with the entries of ``new`` after it.

        Both may be the same group. None stands for an empty policy map.
        """
        is_new = old is None
        old, new = old or NO_GROUP, new or NO_GROUP
        before = old.lay_out(self.present_before.get(old.classes, old.classes.present))
        now = new.lay_out(new.classes.present)
        pairs = [
            (number, old_rows.get(number, NO_ENTRIES), new_rows.get(number, NO_ENTRIES))
            for old_rows, new_rows in ((old.fixed, new.fixed), (before.sets, now.sets))
            if old_rows is not new_rows
            for number in old_rows.keys() | new_rows.keys()
        ]
        for identity, (seen_before, seen_now) in () if is_new else self.moves.items():
            left, joined = old.criteria.classify(identity, seen_before), new.criteria.classify(identity, seen_now)
            pairs.append((identity, _rows_of(before, left), _rows_of(now, joined)))
        changes = [PeersChanged((peer,), was, is_now) for peer, was, is_now in pairs if was != is_now]
        if before is not now:
            for peers, members in self._find_members(old.criteria.join(new.criteria), with_moved=is_new).items():
                was, is_now = (
                    _rows_of(layout, group.criteria.restrict(peers)) for group, layout in ((old, before), (new, now))
                )
                if members and was is not is_now and was != is_now:
                    changes.append(PeersChanged(_stable_members(members), was, is_now))
        return Difference(tuple(changes))

    def _find_members(self, criteria: Criteria, *, with_moved: bool) -> Mapping[PeerClass, Collection[Identity]]:
        """Return the peers of each class.

        Unless ``with_moved`` is set, the peers that the batch changed are left out, because they
        were in another class before.
        """
        found = self._members.get((criteria, with_moved))
        if found is None:
            if len(self._members) >= MAX_CACHED_CRITERIA:
                self._members.clear()
            left_out = frozenset[Identity]() if with_moved else self._moved_peers
            found = self._members[criteria, with_moved] = {
                peers: members if isinstance(members, Remainder) else tuple(members)
                for peers, members in criteria.find_members(self.index, left_out).items()
            }
        return found


def _stable_members(members: Collection[Identity]) -> Collection[Identity]:
    return members.listed if isinstance(members, Remainder) else members


def _rows_of(layout: Layout[PeerClass], peers: PeerClass | None) -> Entries:
    return layout.rows.get(peers, NO_ENTRIES) if peers is not None else NO_ENTRIES

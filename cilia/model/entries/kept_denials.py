"""Adds to a subject's new entries the old denials that its node may not lift yet.

A flow between two pods passes if the client's egress and the server's ingress both allow it. If one
end lifted its denial before the other end enforced its own, a flow that both policies deny would
pass. Only a flow that the old entries deny is ever denied here, so no other flow notices. The
exception is a denial of one address family, which is kept for both.
"""

from collections.abc import Collection, Iterator, Mapping
from itertools import count
from typing import Final, NamedTuple

from cilia.abi.enums import PolicyPrecedence, TierBits
from cilia.contracts.identities import is_any_pod
from cilia.contracts.ids import Identity
from cilia.contracts.tables import EVERY_POD, FIRST_PEER_SET, PolicyEntry, PolicyKey
from cilia.model.entries.access import ALL_PORTS, Cell, Limits, PeerTables, Table, covering

Entries = Mapping[PolicyKey, PolicyEntry]
PeerLimits = Mapping[Cell, Limits]
"""The limits that a peer's own policy puts on its flows with the subject."""

OTHER_PODS: Final = Identity(EVERY_POD)
"""Stands for the pods that neither the old nor the new entries name."""
UNKNOWN_LIMITS: Final[PeerLimits] = {ALL_PORTS: Limits.AUTHENTICATION | Limits.RULES}
"""The limits of a peer whose policy may deny or allow anything."""
_DEFAULT_DENY: Final = PolicyEntry(deny=True, precedence=int(TierBits.ENTRY | TierBits.PEER | TierBits.UNMARKED))
"""An entry that has the effect of a missing one, so that it can interrupt a broader denial."""


class Restricted(NamedTuple):
    """Entries with kept denials.

    Attributes:
        denies_more: The entries have a kept denial.
        delays_flows: Some of those denials may hit flows that the new policy allows at both ends.
    """

    entries: Entries
    denies_more: bool = False
    delays_flows: bool = False


class DirectionChange:
    """The old and the new entries of one subject and direction."""

    def __init__(self, old: Entries, new: Entries, *, egress: bool) -> None:
        self._old, self._new = PeerTables(old, egress=egress), PeerTables(new, egress=egress)
        self._egress = egress
        self._lifted: dict[object, list[Cell]] = {}
        self.gainers: set[Identity] = set()
        """The named pods of this cluster, and perhaps OTHER_PODS, for which a denial ends."""
        self._pods: set[Identity] = set()
        if (self._old.tables, self._old.members) != (self._new.tables, self._new.members):
            named = filter(is_any_pod, self._old.peers | self._new.peers)
            self._pods = {each for each in named if not (self._old.is_remote(each) or self._new.is_remote(each))}
            self.gainers = {each for each in (*self._pods, OTHER_PODS) if self._find_lifted(each)}

    def _class_of(self, peer: Identity) -> object:
        """Return a value that is equal for peers with the same old and the same new entries."""
        found = ((each, each.table_of(peer)) for each in (self._old, self._new))
        return tuple(tuple(each.tables[peer].items()) if table == peer else table for each, table in found)

    def _find_lifted(self, peer: Identity, other_cells: Collection[Cell] = ()) -> list[Cell]:
        """Return the cells that the old entries deny a peer, and the new ones do not."""
        key = self._class_of(peer), tuple(other_cells)
        if key not in self._lifted:
            old, new = self._old.table_of(peer), self._new.table_of(peer)
            self._lifted[key] = [cell for cell in self._cells(peer, other_cells) if self._is_lifted(old, new, cell)]
        return self._lifted[key]

    def _is_lifted(self, old: Identity, new: Identity, cell: Cell, ip_version: int = 0) -> bool:
        limits = self._old.limits(old, cell, ip_version)
        if limits is Limits.FAMILY:
            return self._is_lifted(old, new, cell, 4) or self._is_lifted(old, new, cell, 6)
        return limits is Limits.DENIED and self._new.limits(new, cell, ip_version) is not Limits.DENIED

    def _cells(self, peer: Identity, other_cells: Collection[Cell]) -> list[Cell]:
        old, new = self._old.table_of(peer), self._new.table_of(peer)
        return sorted(self._old.cells(old).union(self._new.cells(new), other_cells))

    def keep_denials(self, entries: dict[PolicyKey, PolicyEntry], limits: Mapping[Identity, PeerLimits] | None) -> bool:
        """Put the old denials into the new entries, wherever a peer's policy has limits.

        Args:
            limits: By peer. None keeps all denials of all pods.

        Returns:
            True if a kept denial hits flows that the peer's policy may allow.
        """
        by_peer = dict.fromkeys(sorted(self.gainers), UNKNOWN_LIMITS) if limits is None else limits
        numbers = (Identity(each) for each in count(FIRST_PEER_SET) if self._is_unused(each))
        sets: dict[object, Identity | None] = {}
        delays_flows = False
        for peer, theirs in by_peer.items():
            if (key := (self._class_of(peer), id(theirs))) not in sets or peer == OTHER_PODS:
                kept = {cell: found for cell, found in self._limits_on_lifted(peer, theirs) if found}
                delays_flows |= any(each is not Limits.DENIED for each in kept.values())
                number = (peer if peer == OTHER_PODS else next(numbers)) if kept else None
                if number:
                    self._put(entries, number, self._table_with(peer, kept, theirs))
                if peer == OTHER_PODS:
                    continue
                sets[key] = number
            if number := sets[key]:
                self._join(entries, peer, number)
        if limits is None and OTHER_PODS in self.gainers:
            self._detach(entries, self._pods - self.gainers, numbers)
        return delays_flows

    def _is_unused(self, number: int) -> bool:
        return number not in self._new.tables and all(each.peer_set != number for each in self._new.members.values())

    def _limits_on_lifted(self, peer: Identity, theirs: PeerLimits) -> Iterator[tuple[Cell, Limits]]:
        for cell in self._find_lifted(peer, theirs):
            yield cell, next((theirs[each] for each in covering(cell) if each in theirs), Limits.NONE)

    def _table_with(self, peer: Identity, denied: Collection[Cell], other_cells: Collection[Cell]) -> Table:
        """Return a peer's new table with denials of some cells, but not of the cells in those."""
        old, new = self._old.table_of(peer), self._new.table_of(peer)
        table = dict(self._new.entries_of(new))
        for cell in self._cells(peer, other_cells):
            if cell in denied:
                cause = self._old.verdict(old, cell)
                table[cell] = PolicyEntry(True, int(PolicyPrecedence.DENY), cause.cookie if cause else 0)
            elif any(each in denied for each in covering(cell)):
                table[cell] = self._new.verdict(new, cell) or _DEFAULT_DENY
        return table

    def _detach(self, entries: dict[PolicyKey, PolicyEntry], peers: set[Identity], numbers: Iterator[Identity]) -> None:
        """Give pods sets with their new entries, so that the denials of OTHER_PODS miss them."""
        sets: dict[object, Identity] = {}
        for peer in sorted(peers):
            if peer not in self._new.members and ALL_PORTS not in self._new.entries_of(peer):
                if (key := self._class_of(peer)) not in sets:
                    sets[key] = next(numbers)
                    self._put(entries, sets[key], self._new.entries_of(self._new.table_of(peer)))
                self._join(entries, peer, sets[key])

    def _put(self, entries: dict[PolicyKey, PolicyEntry], number: Identity, table: Table) -> None:
        entries.update((PolicyKey(self._egress, number, *cell), entry) for cell, entry in table.items())

    def _join(self, entries: dict[PolicyKey, PolicyEntry], peer: Identity, number: Identity) -> None:
        for cell in self._new.entries_of(peer):
            del entries[PolicyKey(self._egress, peer, *cell)]
        entries[PolicyKey(self._egress, peer, *ALL_PORTS)] = PolicyEntry(deny=False, precedence=0, peer_set=number)


class PolicyChange:
    """The old and the new entries of one subject.

    Attributes:
        directions: The directions, True for egress, in which a denial of some pod ends.
    """

    def __init__(self, old: Entries, new: Entries) -> None:
        self._new = new
        both = {egress: DirectionChange(old, new, egress=egress) for egress in (False, True)}
        self.directions = {egress: each for egress, each in both.items() if each.gainers}

    def keep_denials(self, limits: Mapping[bool, Mapping[Identity, PeerLimits]] | None) -> Restricted:
        """Return the new entries with the old denials of the flows that peers' policies limit.

        Args:
            limits: By direction and peer. None keeps all denials of all pods.
        """
        entries, delays_flows = dict(self._new), False
        for egress, change in self.directions.items():
            delays_flows |= change.keep_denials(entries, None if limits is None else limits.get(egress, {}))
        return Restricted(entries, entries != self._new, delays_flows)

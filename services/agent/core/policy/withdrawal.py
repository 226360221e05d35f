"""Takes from an enforced policy what its successor withdraws, if that does not fit. No I/O.

The result needs no second set of entries. It deletes the entries that allow too much. Where other
peers still need such an entry, it denies the affected peer everything, which takes one entry at
most. It may therefore deny more than both policies do, but never allows more than either.
"""

from collections.abc import Callable, Collection, Iterator
from itertools import product
from operator import eq

from cilia.abi.enums import PolicyPrecedence
from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import SHARED_SET
from cilia.contracts.tables import BY_NAME, EVERY_POD, NETWORK_MARK, UNKNOWN_PODS, PolicyEntry, PolicyKey
from cilia.model.entries.access import ALL_PORTS, NO_TABLE, WILDCARD, Cell, Limits, PeerTables, gives_verdict
from services.agent.core.policy.instructions import Entries

IsPartOf = Callable[[PolicyEntry, PolicyEntry], bool]
"""Returns True if an old entry of a rule about names has only names that a new entry has."""

_NOT_PEERS = frozenset({SHARED_SET, BY_NAME, NETWORK_MARK.identity, EVERY_POD})
_DENIAL = PolicyEntry(deny=True, precedence=int(PolicyPrecedence.DENY))


def without_withdrawn(old: Entries, new: Entries, is_part_of: IsPartOf = eq) -> dict[PolicyKey, PolicyEntry]:
    """Return the old entries without the permissions that the new ones lack."""
    directions = (_Direction(old, new, egress, is_part_of) for egress in (False, True))
    return {key: entry for each in directions for key, entry in each.withdraw()}


class _Direction:
    """One direction of both policies. ``_kept`` starts as the old one, and is edited."""

    def __init__(self, old: Entries, new: Entries, egress: bool, is_part_of: IsPartOf) -> None:
        self._kept, self._new = (PeerTables(each, egress=egress, with_world=True) for each in (old, new))
        self._is_part_of = is_part_of
        self._peers = sorted((self._kept.peers | self._new.peers) - _NOT_PEERS)

    def withdraw(self) -> Iterator[tuple[PolicyKey, PolicyEntry]]:
        kept, new = self._kept, self._new
        self._trim_names()
        self._trim(WILDCARD, [NO_TABLE])
        defaults = [each for each in self._peers if any(_is_unknown_pod(side, each) for side in (kept, new))]
        for peer in (Identity(EVERY_POD), *defaults):  # no single entry can deny the peers that these stand for
            self._trim(self._table_of(kept, peer), [self._table_of(new, peer)], with_wildcard=True)
        successors: dict[Identity, set[Identity]] = {}
        for peer in self._peers:
            successors.setdefault(self._table_of(kept, peer), set()).add(self._table_of(new, peer))
        for table in successors.keys() - {NO_TABLE, EVERY_POD}:
            self._trim(table, successors[table])
        self._deny_peers(set(self._peers).difference(defaults))
        for table, entries in kept.tables.items():
            yield from ((PolicyKey(kept.egress, table, *cell), entry) for cell, entry in entries.items())
        yield from ((PolicyKey(kept.egress, peer, *ALL_PORTS), entry) for peer, entry in kept.members.items())

    def _table_of(self, side: PeerTables, peer: Identity) -> Identity:
        is_remote = self._kept.is_remote(peer) or self._new.is_remote(peer)
        return NO_TABLE if is_remote and peer not in side.members and peer not in side.tables else side.table_of(peer)

    def _trim_names(self) -> None:
        """Delete the changed ``toFQDNs`` entries; all of them if a new denial may override them."""
        if not (names := self._kept.entries_of(BY_NAME)):
            return
        before = {each.cookie for table in self._kept.tables.values() for each in table.values() if each.deny}
        denies = any(
            each.deny and each.cookie not in before for table in self._new.tables.values() for each in table.values()
        )
        later = self._new.entries_of(BY_NAME)
        for cell in [cell for cell in names if denies or not self._remains(names[cell], later.get(cell))]:
            del names[cell]

    def _remains(self, rule: PolicyEntry, later: PolicyEntry | None) -> bool:
        return later is not None and (rule == later or self._is_part_of(rule, later))

    def _trim(self, table: Identity, successors: Collection[Identity], *, with_wildcard: bool = False) -> None:
        """Delete the entries of a table that allow more than all of its successors do."""
        rules = [self._find_lost_rules(table, WILDCARD if table == WILDCARD else each) for each in successors]
        for cell in set[Cell].intersection(*rules):
            self._delete(table, cell)
        while True:
            cells = set[Cell].intersection(*(self._find_excess(table, each) for each in successors))
            causes = {place for cell in cells for place in self._find_causes(table, cell)}
            if not (removable := [place for place in causes if with_wildcard or place[0] == table]):
                break
            for owner, cell in removable:
                self._delete(owner, cell)

    def _delete(self, table: Identity, cell: Cell) -> None:
        """Delete an entry. If it also denies, as for lack of authentication, deny the whole table.

        Without that entry, a broader one could allow the flows that it denies.
        """
        tables = self._kept.tables
        entry = tables.get(table, {}).pop(cell, None)
        if entry is not None and entry.deny and not entry.audit:
            tables[table] = {ALL_PORTS: _DENIAL}
        elif not tables.get(table):
            tables.pop(table, None)

    def _find_lost_rules(self, table: Identity, successor: Identity) -> set[Cell]:
        """Return the cells of the DNS, HTTP and TLS rules that a table's successor lacks."""
        later = self._new.entries_of(successor)
        entries = self._kept.entries_of(table).items()
        return {
            cell for cell, entry in entries if not gives_verdict(cell) and not self._remains(entry, later.get(cell))
        }

    def _find_excess(self, table: Identity, successor: Identity) -> set[Cell]:
        """Return the cells in which a table lacks a limit that its successor has."""
        kept, new = self._kept, self._new
        cells = kept.cells(table) | new.cells(successor)
        return {
            cell
            for cell, version in product(cells, (4, 6))
            if (now := new.limits(successor, cell, version)) & kept.limits(table, cell, version) != now
        }

    def _find_causes(self, table: Identity, cell: Cell) -> list[tuple[Identity, Cell]]:
        """Return where the entries are that allow the flows of a cell."""
        if self._kept.limits(table, cell) is Limits.RULES:
            return list(self._kept.find_rules(table, cell))
        return list(filter(None, [self._kept.find_verdict(table, cell)]))

    def _deny_peers(self, peers: Collection[Identity]) -> None:
        """Deny everything to the peers that are still allowed too much."""
        kept, new = self._kept, self._new
        exceeds: dict[tuple[Identity, Identity], bool] = {}
        for peer in peers:
            if (pair := (self._table_of(kept, peer), self._table_of(new, peer))) not in exceeds:
                exceeds[pair] = bool(self._find_excess(*pair) or self._find_lost_rules(*pair))
            if exceeds[pair] or self._may_exceed_its_cluster(peer):
                kept.members.pop(peer, None)
                kept.tables[peer] = {ALL_PORTS: _DENIAL}

    def _may_exceed_its_cluster(self, peer: Identity) -> bool:
        """Return True for a remote pod that one policy may deny through its cluster's entries."""
        kept, new = self._kept, self._new
        if new.is_remote(peer) and peer not in kept.members:
            entries = new.entries_of(new.table_of(peer)).values()
            return not entries or any(each.deny for each in entries)
        return kept.is_remote(peer) and peer not in new.members


def _is_unknown_pod(side: PeerTables, peer: Identity) -> bool:
    return peer in side.members and side.members[peer].precedence == UNKNOWN_PODS

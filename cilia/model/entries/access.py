"""Reads from a subject's policy map entries what each peer may do, on all ports at once.

This module serves comparisons of two policies, and not the verdict of one packet. It divides the
ports into *cells*, the matches that occur in either policy. A cell stands for its ports that no
narrower cell has, so each policy has one verdict for it.

Entries may be rows of resolved policy, or come from the kernel.
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import IntFlag
from typing import Final

from cilia.abi.enums import FamilyRule, PolicyPrecedence, TierBits
from cilia.contracts.identities import is_any_pod
from cilia.contracts.ids import Identity
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.tables import (
    DNS_PROTOCOLS,
    EVERY_POD,
    FIRST_PEER_SET,
    NO_NAMES,
    PROXY_PROTOCOL,
    PolicyEntry,
    PolicyKey,
    family_port_of,
)

Cell = tuple[int, int, int]
"""IP protocol, port, and number of leading port bits, as in a :class:`PolicyKey`."""
Table = dict[Cell, PolicyEntry]
"""The entries under one identity or peer set."""

ALL_PORTS: Final[Cell] = (0, 0, 0)
WILDCARD: Final = Identity(0)
NO_TABLE: Final = Identity(-1)
"""The table of a peer to which only the entries of WILDCARD apply."""

_REAL_PROTOCOLS: Final = {pseudo: real for real, pseudo in DNS_PROTOCOLS.items()} | {
    PROXY_PROTOCOL: int(IpProtocol.TCP)
}
_FAMILY_MASK: Final = int(TierBits.MASK | TierBits.BY_FAMILY)
_BY_FAMILY: Final = int(TierBits.ENTRY | TierBits.BY_FAMILY)
_KIND: Final = 0xFF
"""The bits of a precedence that tiers leave as they are."""
_NEEDS_AUTH: Final = (PolicyPrecedence.AUTH & _KIND, PolicyPrecedence.AUTH_AUDITED_DENY & _KIND)


class Limits(IntFlag):
    """What keeps a flow from passing freely."""

    NONE = 0
    AUTHENTICATION = 1
    RULES = 2
    """DNS, HTTP or TLS rules."""
    FAMILY = 4
    """The verdict differs between IPv4 and IPv6."""
    DENIED = 15


def gives_verdict(cell: Cell) -> bool:
    """Return False for the entries of pseudo-protocols, which only supplement a verdict."""
    return cell[0] not in _REAL_PROTOCOLS and cell[0] != FamilyRule.PROTOCOL


def covering(cell: Cell) -> Iterator[Cell]:
    """Yield a cell and all that contain it, from narrow to broad."""
    protocol, port, bits = cell
    if protocol:
        for shorter in range(bits, -1, -1):
            yield protocol, port & ~(0xFFFF >> shorter), shorter
    yield ALL_PORTS


def cells_of(*tables: Iterable[Cell]) -> set[Cell]:
    """Return the cells into which some tables divide the ports."""
    found = {ALL_PORTS}
    for table in tables:
        for protocol, port, bits in table:
            if protocol == PROXY_PROTOCOL or (bits and protocol in _REAL_PROTOCOLS):
                found.add((_REAL_PROTOCOLS[protocol], port, bits))
            elif gives_verdict((protocol, port, bits)):
                found.add((protocol, port, bits))
    return found


class PeerTables:
    """The entries of one subject and direction, by peer.

    Args:
        with_world: HTTP and TLS rules count even if they apply only to ``toFQDNs``.

    Attributes:
        tables: By identity, peer set, EVERY_POD or WILDCARD. Memberships are not in them.
        members: The membership entry of each peer that is in a peer set.
    """

    def __init__(self, entries: Mapping[PolicyKey, PolicyEntry], *, egress: bool, with_world: bool = False) -> None:
        self.egress, self._with_world = egress, with_world
        self.tables: dict[Identity, Table] = {}
        self.members: dict[Identity, PolicyEntry] = {}
        for key, entry in entries.items():
            if key.egress != egress:
                continue
            if entry.peer_set:
                self.members[key.identity] = entry
            else:
                self.tables.setdefault(key.identity, {})[key.protocol, key.port, key.port_bits] = entry

    @property
    def peers(self) -> set[Identity]:
        """The numbers with entries of their own, without peer sets and the wildcard."""
        return {each for each in self.tables if WILDCARD < each < FIRST_PEER_SET}.union(self.members)

    def is_remote(self, peer: Identity) -> bool:
        """Return True if the entries mark a peer as pods of another cluster."""
        return peer in self.members and self.members[peer].precedence > 0

    def table_of(self, peer: Identity) -> Identity:
        """Return the table of a peer in the local cluster. EVERY_POD stands for any other pod."""
        if member := self.members.get(peer):
            return Identity(member.peer_set)
        if EVERY_POD in self.tables and is_any_pod(peer) and ALL_PORTS not in self.tables.get(peer, ()):
            return Identity(EVERY_POD)
        return peer if peer in self.tables else NO_TABLE

    def entries_of(self, table: Identity) -> Table:
        """Return a table's entries."""
        return self.tables.get(table, {})

    def cells(self, table: Identity) -> set[Cell]:
        """Return the cells that matter for the peers of a table."""
        return cells_of(self.entries_of(table), self.entries_of(WILDCARD))

    def find_verdict(self, table: Identity, cell: Cell) -> tuple[Identity, Cell] | None:
        """Return where the deciding entry is (bpf/lib/lookup/policy.h); None for a default deny."""
        own, others = self.entries_of(table), self.entries_of(WILDCARD)
        best: tuple[Identity, Cell] | None = None
        precedence = -1
        for each in covering(cell):  # among equal precedences, the first that is found wins
            if each in own:
                if own[each].precedence > precedence or own[each].precedence == PolicyPrecedence.DENY:
                    best, precedence = (table, each), own[each].precedence
                own = {}
            if each in others:
                if others[each].precedence > precedence:
                    best, precedence = (WILDCARD, each), others[each].precedence
                others = {}
            if not (own or others):
                break
        return best

    def verdict(self, table: Identity, cell: Cell) -> PolicyEntry | None:
        """Return the deciding entry; None for a default deny."""
        found = self.find_verdict(table, cell)
        return self.tables[found[0]][found[1]] if found else None

    def find_rules(self, table: Identity, cell: Cell) -> Iterator[tuple[Identity, Cell]]:
        """Yield where the DNS, HTTP and TLS rules for a cell are."""
        protocol, port, bits = cell
        keys = [(DNS_PROTOCOLS[protocol], port, bits)] if bits and protocol in DNS_PROTOCOLS else []
        if protocol == IpProtocol.TCP:
            keys += covering((PROXY_PROTOCOL, port, bits))
        for each in (table, WILDCARD):
            entries = self.entries_of(each)
            yield from ((each, key) for key in keys if key[0] and key in entries and self._counts(entries[key]))

    def _counts(self, rule: PolicyEntry) -> bool:
        """Return False for an entry of rules that let no flow pass."""
        if rule.layer7 is not None:
            return any(self._with_world or not each.fqdns for each in rule.layer7.rules)
        return rule.names != NO_NAMES

    def limits(self, table: Identity, cell: Cell, ip_version: int = 0) -> Limits:
        """Return the limits on the flows of a table's peers in a cell; IP version 0 is both."""
        found = self.find_verdict(table, cell)
        entry = self.tables[found[0]][found[1]] if found else None
        if found and entry and entry.precedence & _FAMILY_MASK == _BY_FAMILY:
            if not ip_version:
                return Limits.FAMILY
            exception = FamilyRule.PROTOCOL, family_port_of(entry.precedence, ip_version), 0
            entry = self.tables[found[0]].get(exception, entry)
        if entry is not None and entry.deny and not entry.audit and entry.precedence & _KIND:
            return Limits.AUTHENTICATION if entry.precedence & _KIND in _NEEDS_AUTH else Limits.DENIED
        if entry is None or (entry.deny and not entry.audit):
            return Limits.RULES if any(self.find_rules(table, cell)) else Limits.DENIED
        is_unisolated = not (entry.deny or entry.cookie)
        is_proxied = is_unisolated and any(key[0] == PROXY_PROTOCOL for _, key in self.find_rules(table, cell))
        return Limits.RULES if is_proxied else Limits.NONE

    def limits_by_cell(self, table: Identity) -> dict[Cell, Limits]:
        """Return all limits on a table's peers. The narrowest cell that has a port applies."""
        return {cell: self.limits(table, cell) for cell in sorted(self.cells(table))}

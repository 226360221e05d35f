"""Finds the node and API server addresses whose identity labels in etcd need an update. No I/O.

After a change, only the addresses that it can affect are checked again, so an idle cluster costs
nothing. Addresses are written as prefixes, such as ``192.0.2.1/32``.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

from cilia.contracts.ids import Revision
from cilia.contracts.labels import canonical
from cilia.contracts.node_addresses import AddressLabels, Criterion, CriterionKind
from cilia.contracts.node_labels import NodeLabels, selectable_labels
from cilia.contracts.tables import Node
from cilia.model.policy.engine.node_criteria import API_SERVER, SERVER_KINDS, NodeCriteria
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.rules import Prefix, parse_prefix
from services.identity.address_labels import node_labels, node_prefixes

_canonical: Final = lru_cache(maxsize=4096)(canonical)


class StoredLabels(NamedTuple):
    """The labels of an address in etcd, and the revision that wrote them."""

    labels: AddressLabels
    revision: Revision


@dataclass(frozen=True, slots=True)
class _NodeEntry:
    row: Node
    registered: tuple[str, ...]
    """Underlay addresses and gateways, which take precedence over other nodes' device addresses."""
    addresses: frozenset[str]


class NodeAddresses:
    """Nodes, criteria and stored labels."""

    def __init__(self, *, cidrs_match_nodes: bool) -> None:
        self.stored: dict[str, StoredLabels] = {}
        self.revision = Revision(0)
        """The latest revision that stored labels."""
        self.held: dict[Criterion, Revision] = {}
        """Criteria that have a key in etcd -> the revision that wrote it."""
        self._criteria = NodeCriteria(cidrs_match_nodes=cidrs_match_nodes)
        self._members: dict[str, _NodeEntry] = {}
        self._labels: dict[str, NodeLabels] = {}
        self._claims: dict[str, set[str]] = {}
        """Address -> names of the nodes that have it."""
        self._registered: dict[str, set[str]] = {}
        self._sorted: list[str] = []
        self._servers: set[str] = set()
        self._dirty: set[str] = set()
        self.pending: dict[str, AddressLabels | None] = {}
        """The labels to store, as of the last :meth:`compare`; None deletes them."""

    def put_node(self, name: str, row: Node | None) -> None:
        """Apply a node's row, or its removal."""
        old, new = self._members.get(name), None if row is None else _node_entry(row)
        affected = {address for each in (old, new) if each for address in each.addresses}
        if new:
            self._members[name] = new
        elif old:
            del self._members[name]
        for address in affected:
            if address not in self._claims:
                insort(self._sorted, address, key=_sort_key)
            _set_claim(self._claims, address, name, new is not None and address in new.addresses)
            _set_claim(self._registered, address, name, new is not None and address in new.registered)
            if address not in self._claims:
                del self._sorted[bisect_left(self._sorted, _sort_key(address), key=_sort_key)]
            if address in self._servers:
                self._mark_nodes_at(address)
        self._dirty |= affected

    def put_labels(self, name: str, labels: NodeLabels | None) -> None:
        """Apply the labels of a Kubernetes Node, or their removal."""
        self._labels.pop(name, None)
        if labels is not None:
            self._labels[name] = labels
        if name in self._members:
            self._dirty |= self._members[name].addresses

    def put_criteria(self, source: str, criteria: Iterable[Criterion]) -> None:
        """Replace the criteria of a policy, a Service or a held key."""
        changed = self._criteria.put(source, criteria)
        if any(kind is CriterionKind.LABEL for kind, _ in changed):
            self._dirty.update(self._claims)
        for kind, value in changed:
            if kind is CriterionKind.BLOCK:
                self._mark_within(value)
            elif kind in SERVER_KINDS:
                (self._servers.add if self._criteria.is_api_server(value) else self._servers.discard)(value)
                self._mark_nodes_at(value)

    def put_stored(self, address: str, stored: StoredLabels | None) -> None:
        """Apply the stored labels of an address, or their removal."""
        self.stored.pop(address, None)
        if stored is not None:
            self.stored[address] = stored
            self.revision = max(self.revision, stored.revision)
        self._dirty.add(address)

    def relevant_criteria(self, criteria: Iterable[Criterion]) -> set[Criterion]:
        """Return the criteria of a policy that can change the labels of a current node."""
        found = self._criteria.normalise(criteria)
        return {each for each in found if each.kind is CriterionKind.LABEL or self._addresses_within(each.value)}

    def compare(self, count: int) -> bool:
        """Compare up to ``count`` marked addresses; return True if none is left."""
        for _ in range(min(count, len(self._dirty))):
            address = self._dirty.pop()
            desired, stored = self._desired_labels(address), self.stored.get(address)
            if desired == (stored and stored.labels):
                self.pending.pop(address, None)
            else:
                self.pending[address] = desired
        return not self._dirty

    def _desired_labels(self, address: str) -> AddressLabels | None:
        prefix, owner, is_server = parse_prefix(address), self._owner(address), address in self._servers
        if address not in self._claims:
            return AddressLabels(canonical(labels_of_prefix(prefix) | {API_SERVER})) if is_server else None
        labels, by_row, underlay = {}, "", None
        if owner is not None:
            row = owner.row
            # The whole node counts, because its connections to pods come from its gateway address.
            is_server = any(self._owner(each) is owner for each in owner.addresses & self._servers)
            labels = self._criteria.selected_labels(selectable_labels(row, self._labels.get(row.name)) or {})
            labels |= dict(label.partition("=")[::2] for label in row.labels)
            by_row = node_labels(row.labels) if address in owner.registered else ""
            underlay = _underlay_of(row, prefix) if address in owner.registered else None
        found = self._criteria.labels_of(prefix, labels, is_api_server=is_server, underlay=underlay)
        remote, host = map(_canonical, found)
        return None if remote == by_row and not host else AddressLabels(remote, host)

    def _owner(self, address: str) -> _NodeEntry | None:
        """Return the one node that has an address; None if several do, as with Docker's bridge."""
        names = self._registered.get(address) or self._claims.get(address) or set()
        return self._members[next(iter(names))] if len(names) == 1 else None

    def _mark_nodes_at(self, address: str) -> None:
        self._dirty.add(address)
        for name in self._claims.get(address, ()):
            self._dirty |= self._members[name].addresses

    def _mark_within(self, cidr: str) -> None:
        """Mark the addresses in a CIDR, and the gateways of the nodes that registered with them."""
        for address in self._addresses_within(cidr):
            self._dirty.add(address)
            for name in self._registered.get(address, ()):
                self._dirty.update(self._members[name].registered)

    def _addresses_within(self, cidr: str) -> list[str]:
        prefix = parse_prefix(cidr)
        first = bisect_left(self._sorted, _sort_key(cidr), key=_sort_key)
        return self._sorted[first : bisect_right(self._sorted, (int(prefix.version), int(prefix[-1])), key=_sort_key)]


def _underlay_of(row: Node, address: Prefix) -> Prefix | None:
    """Return a node's underlay address in the family of another address."""
    own = row.ipv4 if address.version == 4 else row.ipv6
    return parse_prefix(own) if own else None


def _node_entry(row: Node) -> _NodeEntry:
    registered = node_prefixes(row)
    return _NodeEntry(row, registered, frozenset((*registered, *(str(parse_prefix(each)) for each in row.addresses))))


@lru_cache(maxsize=65_536)
def _sort_key(cidr: str) -> tuple[int, int]:
    prefix = parse_prefix(cidr)
    return prefix.version, int(prefix.network_address)


def _set_claim(claims: dict[str, set[str]], address: str, name: str, has_it: bool) -> None:
    names = claims.setdefault(address, set())
    (names.add if has_it else names.discard)(name)
    if not names:
        del claims[address]

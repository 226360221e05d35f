"""Indexes the endpoints of the local and remote clusters by key and by address. No I/O.

If a local-cluster pod and a remote one have the same address, the local pod always wins.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from cilia.contracts.ids import Revision
from cilia.contracts.mesh import cluster_of
from cilia.contracts.pod_names import POD_NAMES, PodNames
from cilia.contracts.tables import (
    ADDRESSES,
    ENDPOINTS,
    NOBODY,
    Endpoint,
    EndpointKey,
    PodAddresses,
    PodKey,
    owner_number,
)
from cilia.owner.cache import RowChange
from services.identity.address_history import AddressHistory

Change = RowChange[Any, Any]


class EndpointIndex:
    """Rows of all endpoints."""

    def __init__(self, history: AddressHistory | None = None) -> None:
        self._history = history or AddressHistory()
        self._rows: dict[EndpointKey, Endpoint] = {}
        self._at: dict[str, Endpoint] = {}
        self._remote_rows: dict[EndpointKey, Endpoint] = {}
        self._remote_at: dict[str, Endpoint] = {}
        self._remote_since: dict[EndpointKey, Revision] = {}

    @property
    def rows(self) -> Iterable[Endpoint]:
        """Rows of this cluster's own."""
        return self._rows.values()

    def at(self, addresses: Iterable[str]) -> Iterator[Endpoint]:
        """Yield the endpoints that have some addresses, each once."""
        yield from {id(row): row for address in addresses if (row := self._owner(address)) is not None}.values()

    def other_owners(self, owners: Iterable[tuple[str, int]]) -> Iterator[tuple[str, int]]:
        """Yield the addresses that don't have the owners given, with the numbers that they have."""
        for address, believed in owners:
            row = self._owner(address)
            number = NOBODY if row is None else owner_number(row.node, row.id)
            if number != believed:
                yield address, number

    def put(self, row: Endpoint, revision: Revision) -> tuple[Change, ...]:
        """Take a written row; return the changes of tables that it means."""
        key = EndpointKey(row.node, row.id)
        owners = self._owners_before(key, row)
        former = self._remove(key)
        rows, at = self._indexes_of(key)
        rows[key] = row
        at.update(dict.fromkeys(filter(None, (row.ipv4, row.ipv6)), row))
        self._note_owners(owners)
        if rows is self._rows:
            addresses = RowChange(ADDRESSES, _pod_key(row), PodAddresses(row.ipv4, row.ipv6, revision))
        else:
            self._remote_since[key] = revision
            addresses = self._remote_addresses(row)
        moved = () if former is None or former.identity == row.identity else (_left(former),)
        names = _name_changes(key, former, row)
        return RowChange(ENDPOINTS, key, row), addresses, *moved, *names, *self._rivals(former), *self._rivals(row)

    def delete(self, key: EndpointKey) -> tuple[Change, ...]:
        """Take a deleted row; return the changes of tables that it means."""
        owners = self._owners_before(key, None)
        former = self._remove(key)
        self._note_owners(owners)
        left = () if former is None else (_left(former),)
        return RowChange(ENDPOINTS, key, None), *left, *_name_changes(key, former, None), *self._rivals(former)

    def _owners_before(self, key: EndpointKey, row: Endpoint | None) -> dict[str, Endpoint | None]:
        """Return the current owners of the addresses that a write or deletion affects."""
        rows = filter(None, (self._indexes_of(key)[0].get(key), row))
        return {address: self._owner(address) for each in rows for address in (each.ipv4, each.ipv6) if address}

    def _note_owners(self, before: dict[str, Endpoint | None]) -> None:
        for address, owner in before.items():
            self._history.note(address, owner, self._owner(address))

    def _owner(self, address: str) -> Endpoint | None:
        return self._at.get(address) or self._remote_at.get(address)

    def _indexes_of(self, key: EndpointKey) -> tuple[dict[EndpointKey, Endpoint], dict[str, Endpoint]]:
        return (self._remote_rows, self._remote_at) if cluster_of(key.node) else (self._rows, self._at)

    def _remote_addresses(self, row: Endpoint) -> Change:
        """Return the change that a remote pod has those of its addresses that none of ours has."""
        ipv4, ipv6 = ("" if address in self._at else address for address in (row.ipv4, row.ipv6))
        since = self._remote_since[EndpointKey(row.node, row.id)]
        return RowChange(ADDRESSES, _pod_key(row), PodAddresses(ipv4, ipv6, since) if ipv4 or ipv6 else None)

    def _rivals(self, row: Endpoint | None) -> list[Change]:
        """Return the changes of remote pods that claim an address which a pod of ours takes or
        gives up.
        """
        if row is None or not self._remote_at or cluster_of(row.node):
            return []
        rivals = (self._remote_at.get(address) for address in (row.ipv4, row.ipv6))
        return [self._remote_addresses(rival) for rival in rivals if rival is not None]

    def _remove(self, key: EndpointKey) -> Endpoint | None:
        rows, at = self._indexes_of(key)
        row = rows.pop(key, None)
        self._remote_since.pop(key, None)
        if row is not None:
            for address in (row.ipv4, row.ipv6):
                if at.get(address) is row:
                    del at[address]
        return row


def _name_changes(key: EndpointKey, former: Endpoint | None, row: Endpoint | None) -> tuple[Change, ...]:
    """Return the change of a pod's DNS names. A remote cluster cannot name its pods in ours."""
    if row and row.dns_names and not cluster_of(key.node):
        addresses = tuple(filter(None, (row.ipv4, row.ipv6)))
        return (RowChange(POD_NAMES, key, PodNames(row.namespace, row.dns_names, addresses)),)
    return (RowChange(POD_NAMES, key, None),) if former and former.dns_names else ()


def _pod_key(row: Endpoint) -> PodKey:
    return PodKey(row.identity, row.node, row.id)


def _left(row: Endpoint) -> Change:
    """Return the change that a pod is none of its identity's any more."""
    return RowChange(ADDRESSES, _pod_key(row), None)

"""Indexes the endpoints of the local and remote clusters by key, address and namespace. No I/O.

If a local-cluster pod and a remote one have the same address, the local pod always wins.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any

from msgspec.structs import replace

from cilia.contracts.ids import Identity, Revision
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
from cilia.runtime.concurrency.split_dict import SplitDict
from cilia.runtime.concurrency.time_slice import Steps, drain
from cilia.store.replica.cache import RowChange
from services.identity.address_history import AddressHistory

Change = RowChange[Any, Any]


class EndpointIndex:
    """Rows of all endpoints."""

    def __init__(self, history: AddressHistory | None = None) -> None:
        self.history = history or AddressHistory()
        self.users: Counter[Identity] = Counter()
        """Number of this cluster's endpoints with each identity."""
        self.count = 0
        self._by_node: dict[str, dict[EndpointKey, Endpoint]] = {}
        self._by_namespace: dict[str, dict[EndpointKey, Endpoint]] = {}
        self._at = SplitDict[str, Endpoint]()
        self._remote_at = SplitDict[str, Endpoint]()
        self._remote_since = SplitDict[EndpointKey, Revision]()

    @property
    def rows(self) -> Iterator[Endpoint]:
        """The rows of the local cluster. The index may change while they are iterated."""
        for node in list(self._by_node):
            if not cluster_of(node):
                yield from list(self._by_node.get(node, {}).values())

    @property
    def nodes(self) -> list[str]:
        """The nodes of all clusters that have endpoints."""
        return list(self._by_node)

    def on_node(self, node: str) -> list[Endpoint]:
        """Return the endpoints of a node."""
        return list(self._by_node.get(node, {}).values())

    def in_namespace(self, namespace: str) -> list[Endpoint]:
        """Return the endpoints of a namespace in all clusters."""
        return list(self._by_namespace.get(namespace, {}).values())

    def drain(self) -> Steps[None]:
        """Free the rows of an index that is no longer used."""
        for index in (self._at, self._remote_at, self._remote_since):
            yield from index.drain()
        yield from drain(self._by_namespace)
        yield from drain(self._by_node)

    def by_addresses(self, addresses: Iterable[str]) -> Iterator[Endpoint]:
        """Yield the endpoints that have some addresses, each once."""
        yield from {id(row): row for address in addresses if (row := self._owner(address)) is not None}.values()

    def changed_owners(self, owners: Iterable[tuple[str, int]]) -> Iterator[tuple[str, int]]:
        """Yield each address whose owner differs from the given owner, with the actual owner's
        ID.
        """
        for address, believed in owners:
            row = self._owner(address)
            number = NOBODY if row is None else owner_number(row.node, row.id)
            if number != believed:
                yield address, number

    def put(self, row: Endpoint, revision: Revision) -> tuple[Change, ...]:
        """Add or update an endpoint, and return the resulting row changes."""
        row = _compact(row)
        key, is_remote = EndpointKey(row.node, row.id), cluster_of(row.node)
        owners = self._owners_before(key, row)
        previous = self._remove(key)
        self._by_node.setdefault(row.node, {})[key] = row
        self._by_namespace.setdefault(row.namespace, {})[key] = row
        self.count += 1
        for address in filter(None, (row.ipv4, row.ipv6)):
            (self._remote_at if is_remote else self._at)[address] = row
        self._record_owners(owners)
        if not is_remote:
            self.users[row.identity] += 1
            addresses = RowChange(ADDRESSES, _pod_key(row), PodAddresses(row.ipv4, row.ipv6, revision))
        else:
            self._remote_since[key] = revision
            addresses = self._remote_addresses(row)
        moved = () if previous is None or previous.identity == row.identity else (_removal_change(previous),)
        names = _name_changes(key, previous, row)
        return RowChange(ENDPOINTS, key, row), addresses, *moved, *names, *self._rivals(previous), *self._rivals(row)

    def delete(self, key: EndpointKey) -> tuple[Change, ...]:
        """Remove an endpoint, and return the resulting row changes."""
        owners = self._owners_before(key, None)
        previous = self._remove(key)
        self._record_owners(owners)
        left = () if previous is None else (_removal_change(previous),)
        return RowChange(ENDPOINTS, key, None), *left, *_name_changes(key, previous, None), *self._rivals(previous)

    def _owners_before(self, key: EndpointKey, row: Endpoint | None) -> dict[str, Endpoint | None]:
        """Return the current owners of the addresses that a write or deletion affects."""
        rows = filter(None, (self._by_node.get(key.node, {}).get(key), row))
        return {address: self._owner(address) for each in rows for address in (each.ipv4, each.ipv6) if address}

    def _record_owners(self, before: dict[str, Endpoint | None]) -> None:
        for address, owner in before.items():
            self.history.record_change(address, owner, self._owner(address))

    def _owner(self, address: str) -> Endpoint | None:
        return self._at.get(address) or self._remote_at.get(address)

    def _remote_addresses(self, row: Endpoint) -> Change:
        """Return the address row of a remote-cluster pod, without addresses that local pods
        have.
        """
        ipv4, ipv6 = ("" if address in self._at else address for address in (row.ipv4, row.ipv6))
        since = self._remote_since[EndpointKey(row.node, row.id)]
        return RowChange(ADDRESSES, _pod_key(row), PodAddresses(ipv4, ipv6, since) if ipv4 or ipv6 else None)

    def _rivals(self, row: Endpoint | None) -> list[Change]:
        """Return the updated rows of remote-cluster pods that claim an address of a local pod."""
        if row is None or not self._remote_at or cluster_of(row.node):
            return []
        rivals = (self._remote_at.get(address) for address in (row.ipv4, row.ipv6))
        return [self._remote_addresses(rival) for rival in rivals if rival is not None]

    def _remove(self, key: EndpointKey) -> Endpoint | None:
        row = self._by_node.get(key.node, {}).get(key)
        if row is None:
            return None
        self.count -= 1
        for index, group in ((self._by_node, row.node), (self._by_namespace, row.namespace)):
            del index[group][key]
            if not index[group]:
                del index[group]
        if cluster_of(key.node):
            at = self._remote_at
            del self._remote_since[key]
        else:
            at = self._at
            self.users[row.identity] -= 1
            if not self.users[row.identity]:
                del self.users[row.identity]
        for address in (row.ipv4, row.ipv6):
            if at.get(address) is row:
                del at[address]
        return row


@lru_cache(maxsize=1 << 17)
def _intern(value: Any) -> Any:
    return value


def _compact(row: Endpoint) -> Endpoint:
    """Return an equal row that shares its repetitive values with other rows."""
    identity, namespace, ports, owner = _intern((row.identity, row.namespace, row.named_ports, row.owner))
    row = replace(row, omitted_labels=_intern(row.omitted_labels)) if row.omitted_labels else row
    node, probes = _intern(row.node), _intern(row.probe_ports)
    return replace(
        row, node=node, identity=identity, namespace=namespace, named_ports=ports, owner=owner, probe_ports=probes
    )


def _name_changes(key: EndpointKey, previous: Endpoint | None, row: Endpoint | None) -> tuple[Change, ...]:
    """Return the change of a pod's DNS names. The names of remote-cluster pods are ignored."""
    if row and row.dns_names and not cluster_of(key.node):
        addresses = tuple(filter(None, (row.ipv4, row.ipv6)))
        return (RowChange(POD_NAMES, key, PodNames(row.namespace, row.dns_names, addresses, row.membership)),)
    return (RowChange(POD_NAMES, key, None),) if previous and previous.dns_names else ()


def _pod_key(row: Endpoint) -> PodKey:
    return PodKey(row.identity, row.node, row.id)


def _removal_change(row: Endpoint) -> Change:
    """Return the change that removes a pod from the addresses of its identity."""
    return RowChange(ADDRESSES, _pod_key(row), None)

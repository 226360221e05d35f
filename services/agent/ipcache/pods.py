"""Indexes the remote pods that local policy distinguishes, by key and by address. No I/O."""

from collections.abc import Iterable, Iterator, Set

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import PodAddresses, PodKey
from services.agent.address import number
from services.agent.multimap import MultiMap


class RemotePods:
    """Pods by key and by address.

    Of two that claim an address the one that was written later has it, whichever is heard of first.
    """

    def __init__(self) -> None:
        self._rows: dict[PodKey, PodAddresses] = {}
        self._claims = MultiMap[int, PodKey]()
        self._by_node = MultiMap[NodeName, PodKey]()

    def owner(self, address: int, among: range | None = None) -> PodKey | None:
        """Return the pod that has an address, of those whose identities are ``among`` some."""
        claims = (key for key in self._claims.values(address) if among is None or key.identity in among)
        return max(claims, key=lambda key: self._rows[key].since, default=None)

    def on(self, nodes: Iterable[NodeName]) -> Iterator[int]:
        """Yield the addresses of the pods on some nodes."""
        for node in nodes:
            for key in self._by_node.values(node):
                yield from _addresses(self._rows[key])

    def put(self, key: PodKey, row: PodAddresses) -> Set[int]:
        """Take a pod's row; return the addresses that it had or has."""
        before = self.remove(key)
        self._rows[key] = row
        self._by_node.add(key.node, key)
        addresses = _addresses(row)
        for address in addresses:
            self._claims.add(address, key)
        return addresses | before

    def remove(self, key: PodKey) -> Set[int]:
        """Forget a pod; return the addresses that it had."""
        row = self._rows.pop(key, None)
        if row is None:
            return frozenset()
        for address in _addresses(row):
            self._claims.remove(address, key)
        self._by_node.remove(key.node, key)
        return _addresses(row)


def _addresses(row: PodAddresses) -> frozenset[int]:
    return frozenset(number(address) for address in (row.ipv4, row.ipv6) if address)

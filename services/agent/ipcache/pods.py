"""Indexes the remote pods that local policy distinguishes, by key and by address. No I/O."""

from collections.abc import Container, Iterator, Set

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import PodAddresses, PodKey
from services.agent.address import number


class RemotePods:
    """Pods by key and by address.

    Of two that claim an address the one that was written later has it, whichever is heard of first.
    """

    def __init__(self) -> None:
        self._rows: dict[PodKey, PodAddresses] = {}
        self._claims: dict[int, list[PodKey]] = {}

    def owner(self, address: int, among: range | None = None) -> PodKey | None:
        """Return the pod that has an address, of those whose identities are ``among`` some."""
        claims = (key for key in self._claims.get(address, ()) if among is None or key.identity in among)
        return max(claims, key=lambda key: self._rows[key].since, default=None)

    def on(self, nodes: Container[NodeName]) -> Iterator[int]:
        """Yield the addresses of the pods on some nodes."""
        for key, row in self._rows.items():
            if key.node in nodes:
                yield from _addresses(row)

    def put(self, key: PodKey, row: PodAddresses) -> Set[int]:
        """Take a pod's row; return the addresses that it had or has."""
        before = self.remove(key)
        self._rows[key] = row
        for address in _addresses(row):
            self._claims.setdefault(address, []).append(key)
        return before | _addresses(row)

    def remove(self, key: PodKey) -> Set[int]:
        """Forget a pod; return the addresses that it had."""
        row = self._rows.pop(key, None)
        if row is None:
            return frozenset()
        for address in _addresses(row):
            claims = self._claims[address]
            claims.remove(key)
            if not claims:
                del self._claims[address]
        return _addresses(row)


def _addresses(row: PodAddresses) -> frozenset[int]:
    return frozenset(number(address) for address in (row.ipv4, row.ipv6) if address)

"""Decides which cluster owns an IP address that nodes of several clusters claim. No I/O.

Such conflicts are possible because clusters may share a node network.

The local cluster always wins a conflict. Between remote clusters, the first claim wins.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Set


class NodeAddresses:
    """Tracks the cluster that owns each node address.

    Args:
        on_change: Called with each address that the local cluster has gained, or that was released.
    """

    def __init__(self, on_change: Callable[[int], None]) -> None:
        self._on_change = on_change
        self._ours: Set[int] = frozenset()
        self._owners: dict[int, str] = {}
        self._claims: Counter[int] = Counter()

    def set_local(self, addresses: Set[int]) -> None:
        """Replace the addresses of the local nodes."""
        changed, self._ours = self._ours ^ addresses, addresses
        for address in changed:
            self._on_change(address)

    def is_contested(self, cluster: str, address: int) -> bool:
        """Return True if an address belongs to a cluster other than ``cluster``."""
        return address in self._ours or self._owners.get(address, cluster) != cluster

    def claim(self, cluster: str, addresses: Iterable[int]) -> None:
        """Give uncontested addresses to a cluster, until each claim is released."""
        for address in addresses:
            self._owners[address] = cluster
            self._claims[address] += 1

    def release(self, addresses: Iterable[int]) -> None:
        """End one claim to each address."""
        for address in addresses:
            self._claims[address] -= 1
            if not self._claims[address]:
                del self._claims[address], self._owners[address]
                self._on_change(address)

"""Indexes remote pods by key, address and node. No I/O.

Only pods whose identity a local policy selects are stored, because only they need ipcache entries.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from typing import Final

from cilia.contracts.identities import Reserved, is_pod
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.tables import Node, PodAddresses, PodKey
from services.agent.base.address import HOST_BITS, Prefix, ip_to_int
from services.agent.base.multimap import MultiMap
from services.agent.core.ipcache.blocks import BlockOwners
from services.agent.core.ipcache.location import Location

_REVISION_BITS: Final = 64
_REVISION_MASK: Final = (1 << _REVISION_BITS) - 1
_NO_ADDRESS: Final = frozenset({0})


class RemotePods:
    """Pods by key and by address.

    If two pods claim an address, the row that was written later wins, regardless of arrival order.
    """

    def __init__(self) -> None:
        self._rows: dict[PodKey, int] = {}
        """IPv6 address, IPv4 address and revision in one number, a third of a row's memory."""
        self._claims = MultiMap[int, PodKey]()
        self._by_node = MultiMap[NodeName, PodKey]()

    def owner(self, address: int, among: range | None = None) -> PodKey | None:
        """Return the pod that has an address, considering only identities in ``among`` if given."""
        found = self._claims.values(address)
        if len(found) < 2 and among is None:
            return found[0] if found else None
        claims = (key for key in found if among is None or key.identity in among)
        return max(claims, key=lambda key: self._rows[key] & _REVISION_MASK, default=None)

    def older_claims(self, key: PodKey) -> Iterator[PodKey]:
        """Yield the pods that claimed one of a pod's addresses before it did."""
        row = self._rows.get(key, 0)
        for address in _addresses(row):
            claims = self._claims.values(address)
            yield from (each for each in claims if self._rows[each] & _REVISION_MASK < row & _REVISION_MASK)

    def addresses_on(self, nodes: Iterable[NodeName]) -> Iterator[int]:
        """Yield the addresses of the pods on some nodes."""
        for node in nodes:
            for key in self._by_node.values(node):
                yield from _addresses(self._rows[key])

    def put(self, key: PodKey, row: PodAddresses, share: Callable[[int], int] | None = None) -> Set[int]:
        """Store a pod's row, and return its old and new addresses.

        Args:
            share: Returns an equal address that is in memory already.
        """
        before = self.remove(key) if key in self._rows else None
        ipv4, ipv6 = ip_to_int(row.ipv4) if row.ipv4 else 0, ip_to_int(row.ipv6) if row.ipv6 else 0
        self._rows[key] = (ipv6 << HOST_BITS | ipv4) << _REVISION_BITS | row.since & _REVISION_MASK
        self._by_node.add(key.node, key)
        addresses = {ipv4, ipv6} - _NO_ADDRESS
        for address in addresses:
            self._claims.add(share(address) if share else address, key)
        return addresses | before if before else addresses

    def remove(self, key: PodKey) -> Set[int]:
        """Forget a pod; return the addresses that it had."""
        row = self._rows.pop(key, None)
        if row is None:
            return frozenset()
        for address in (addresses := _addresses(row)):
            self._claims.remove(address, key)
        self._by_node.remove(key.node, key)
        return addresses


def _addresses(row: int) -> Set[int]:
    return {*divmod(row >> _REVISION_BITS, 1 << HOST_BITS)} - _NO_ADDRESS


class KeptPods:
    """The ipcache entries of the pods of absent nodes, which have no rows.

    Each method that changes them returns the affected addresses.

    Attributes:
        by_node: The entries of each absent node, by address.
        closed: Absent nodes with whose pods all traffic is dropped.
    """

    def __init__(self, blocks: BlockOwners) -> None:
        self._blocks = blocks
        self.by_node: dict[NodeName, dict[int, Location]] = {}
        self.closed: set[NodeName] = set()

    def node_at(self, address: int) -> NodeName | None:
        """Return the absent node in whose block an address lies, if any."""
        node = self._blocks.around(Prefix(address)) if self.by_node else None
        return node if node in self.by_node else None

    def keep(self, rows: Iterable[Node], entries: Mapping[Prefix, Location]) -> list[int]:
        """Keep the pods that the kernel's entries have in the blocks of some nodes."""
        found: dict[NodeName, dict[int, Location]] = {row.name: {} for row in rows}
        for prefix, entry in entries.items():
            is_selected = entry.identity != Reserved.POD and is_pod(Identity(entry.identity))
            if is_selected and prefix.length == HOST_BITS and (node := self._blocks.around(prefix)) and node in found:
                found[node][prefix.address] = entry
        changed = [address for node, pods in found.items() for address in (*self.by_node.get(node, ()), *pods)]
        self.by_node |= found
        return changed

    def release(self, node: NodeName) -> Iterable[int]:
        """Forget a node that has returned or was deleted."""
        self.closed.discard(node)
        return self.by_node.pop(node, {})

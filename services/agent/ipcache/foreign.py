"""Computes ipcache entries for remote clusters' networks, blocks, nodes and pods. No I/O.

A pod's node is derived from the block that contains its address, not from its row, and its identity
must belong to that block's cluster. The node's row is therefore not needed, which matters when an
agent restarts while the mesh component is down.
"""

from collections.abc import Set

from cilia.abi.enums import IpcacheFlag
from cilia.contracts.identities import Reserved
from cilia.contracts.tables import PodAddresses, PodKey, owner_number
from services.agent.address import HOST_BITS, Prefix
from services.agent.ipcache.location import Location
from services.agent.ipcache.pods import RemotePods
from services.agent.ipcache.prefixes import PrefixMap


class ForeignEntries:
    """Locations in other clusters.

    Attributes:
        places: Their networks, blocks and nodes.
        shift: Bits of an identity below its cluster's id.
    """

    def __init__(self) -> None:
        self.places = PrefixMap[Location]()
        self.shift = 0
        self._pods = RemotePods()
        self._addresses = PrefixMap[bool]()

    def put_pod(self, key: PodKey, row: PodAddresses | None) -> Set[int]:
        """Take a pod's row, or None if it is gone; return the addresses that it had or has."""
        addresses = self._pods.remove(key) if row is None else self._pods.put(key, row)
        for address in addresses:
            self._addresses.put(Prefix(address), self._pods.owner(address) is not None or None)
        return addresses

    def within(self, outer: Prefix) -> list[Prefix]:
        """Return the places and the addresses of pods in a prefix."""
        return self.places.within(outer) + self._addresses.within(outer)

    def locate(self, prefix: Prefix, *, number: int, is_named: bool) -> Location | None:
        """Return the entry of a prefix; None if it needs none, or is no other cluster's.

        Args:
            number: Number of the address's owner, if there are flows with it.
            is_named: A policy names the prefix, of which pods are no part.
        """
        place = self.places.around(prefix)
        if place is None or place.identity == Reserved.REMOTE_NODE:
            return place
        if prefix.length == HOST_BITS and not place.flags & IpcacheFlag.UNPLACED:
            first = place.identity >> self.shift << self.shift
            if key := self._pods.owner(prefix.address, among=range(first, first + (1 << self.shift))):
                return place._replace(identity=key.identity, owner=owner_number(key.node, key.id))
        return place._replace(owner=number) if number or is_named or self.places.get(prefix) else None

"""Computes the ipcache entries for the networks, nodes and pods of remote clusters. No I/O.

A remote pod's node is taken from the address block that contains the pod's address. The pod's
identity must belong to the same cluster as that block. No record of the node itself is needed, so
this also works when the agent restarts while the mesh component is down.
"""

from collections.abc import Set

from cilia.abi.enums import IpcacheFlag
from cilia.contracts.identities import Reserved
from cilia.contracts.tables import PodAddresses, PodKey, owner_number
from services.agent.base.address import HOST_BITS, Prefix
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.pods import RemotePods
from services.agent.core.ipcache.prefixes import PrefixMap


class RemoteClusterEntries:
    """The ipcache entries of remote clusters.

    Attributes:
        places: The networks, blocks and nodes of those clusters.
        shift: Bit position of the cluster ID within an identity.
    """

    def __init__(self) -> None:
        self.places = PrefixMap[Location]()
        self.shift = 0
        self.pods = RemotePods()
        self._addresses = PrefixMap[bool]()

    def put_pod(self, key: PodKey, row: PodAddresses | None) -> Set[int]:
        """Store a pod's row, or remove it if None. Return its old and new addresses."""
        addresses = self.pods.remove(key) if row is None else self.pods.put(key, row)
        for address in addresses:
            self._addresses.put(Prefix(address), self.pods.owner(address) is not None or None)
        return addresses

    def within(self, outer: Prefix) -> list[Prefix]:
        """Return the remote networks, blocks, nodes and pod addresses inside a prefix."""
        return self.places.within(outer) + self._addresses.within(outer)

    def locate(self, prefix: Prefix, *, number: int, is_named: bool) -> Location | None:
        """Return the entry of a prefix; None if it needs none or is not in a remote cluster.

        Args:
            number: The address's endpoint generation if this node has flows with it, else 0.
            is_named: A policy names the prefix, so it needs an entry that keeps CIDR rules from
                matching pods.
        """
        place = self.places.around(prefix)
        if place is None or place.identity == Reserved.REMOTE_NODE:
            return place
        if prefix.length == HOST_BITS and not place.flags & IpcacheFlag.UNPLACED:
            first = place.identity >> self.shift << self.shift
            if key := self.pods.owner(prefix.address, among=range(first, first + (1 << self.shift))):
                return place._replace(identity=key.identity, owner=owner_number(key.node, key.id))
        return place._replace(owner=number) if number or is_named or self.places.get(prefix) else None

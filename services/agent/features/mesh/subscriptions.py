"""Chooses the remote clusters whose nodes the agent subscribes to. No I/O.

In a small mesh it chooses all clusters, so that no first packet is lost. In a large mesh it chooses
those that the node uses. Once used, a cluster stays subscribed until it leaves the mesh.
"""

from collections.abc import Iterable, Mapping, Set

from cilia.contracts.identities import Numbering
from cilia.contracts.mesh import Cluster
from services.agent.base.address import Prefix, prefix
from services.agent.core.ipcache.prefixes import PrefixMap


class ClusterSubscriptions:
    """Tracks the remote clusters, and which of them this node uses.

    Args:
        max_nodes: The agent subscribes to all clusters while the sum of their ``scale`` fields is
            at most this value. It may be infinity.

    Attributes:
        numbering: The local cluster's identity numbering, or None if the table has no local row.
        remotes: The clusters whose identities can be distinguished from local identities.
    """

    def __init__(self, max_nodes: float) -> None:
        self._max_nodes = max_nodes
        self.numbering: Numbering | None = None
        self.remotes: Mapping[str, Cluster] = {}
        self.is_small = True
        self.needs_all = False
        """The node encrypts. WireGuard ignores an unknown peer, so no drop would reveal a use."""
        self._networks = PrefixMap[Set[str]]()
        self._spare: set[str] = set()
        """Clusters that were subscribed to while the mesh was small."""
        self._names: set[str] = set()
        self._ids: set[int] = set()

    def set_clusters(self, rows: Mapping[str, Cluster]) -> None:
        """Apply the current clusters table."""
        own = self.numbering = next((row.numbering for row in rows.values() if row.is_local), None)
        remotes = {
            name: row
            for name, row in rows.items()
            if own and row.cluster_id_bits == own.cluster_id_bits and row.cluster_id not in (0, own.cluster_id)
        }
        for name in self.remotes.keys() - remotes.keys():
            self._names.discard(name)
            self._spare.discard(name)
            self._ids.discard(self.remotes[name].cluster_id)
        for name in self.remotes.keys() | remotes.keys():
            if (before := self.remotes.get(name)) != (after := remotes.get(name)):
                for network in _networks(before) ^ _networks(after):
                    self._networks.put(network, (self._networks.get(network) or set()) ^ {name} or None)
        self.remotes = remotes
        self.is_small = sum(row.scale for row in remotes.values()) <= self._max_nodes
        if self.is_small:
            self._spare = {name for name, row in remotes.items() if row.scale}

    @property
    def subscribed(self) -> Set[str]:
        """Names of the clusters to subscribe to."""
        return self._spare.union(self.remotes if self.needs_all else self.used)

    @property
    def used(self) -> Set[str]:
        """Names of the clusters that stay subscribed until they leave the mesh."""
        return {name for name, row in self.remotes.items() if name in self._names or row.cluster_id in self._ids}

    @property
    def has_excess(self) -> bool:
        """Whether a large mesh still has subscriptions from the time when it was small."""
        return bool(self._spare) and not self.is_small

    def drop_unused(self) -> None:
        """Keep only the subscriptions to used clusters, unless the mesh is small again."""
        if not self.is_small:
            self._spare.clear()

    def use_names(self, names: Iterable[str]) -> bool:
        """Mark clusters as used, even before their rows arrive. Return True if any is new."""
        before = len(self._names)
        self._names.update(filter(None, names))
        return len(self._names) > before

    def use_identities(self, identities: Iterable[int], shift: int) -> bool:
        """Mark the clusters of these identities as used. Return True if any is new."""
        before = len(self._ids)
        self._ids.update(identity >> shift for identity in identities)
        return len(self._ids) > before

    def use_addresses(self, addresses: Set[int]) -> bool:
        """Mark the clusters whose networks contain these addresses as used. Return True if any is
        new.

        An address can match several clusters, because they may share a node network.
        """
        found = (self._networks.all_matches(Prefix(address)) for address in addresses)
        return self.use_names(name for around in found for names in around for name in names)


def _networks(row: Cluster | None) -> set[Prefix]:
    return set(map(prefix, (*row.pod_networks, *row.node_networks))) if row else set()

"""Clusters whose nodes an agent hears. Pure.

All of them while the mesh is small, so that no first packet is lost; beyond that, those that the
node has a use for. One that is heard stays so until it leaves the mesh: the node's own connections
are in no map, so nobody can tell that no flow uses it.
"""

from collections.abc import Iterable, Mapping, Set

from cilia.contracts.identities import Numbering
from cilia.contracts.mesh import Cluster
from services.agent.address import Prefix, prefix
from services.agent.ipcache.prefixes import PrefixMap


class Hearing:
    """Remote clusters, and the uses that the node has for them.

    Args:
        most_nodes: Greatest sum of the remote clusters' scales at which all are heard.

    Attributes:
        numbering: Ours; None: the table has no row of our cluster.
        remotes: Those whose numbers can be told from ours.
    """

    def __init__(self, most_nodes: int) -> None:
        self._most_nodes = most_nodes
        self.numbering: Numbering | None = None
        self.remotes: Mapping[str, Cluster] = {}
        self.is_small = True
        self._networks: PrefixMap[str] | None = None
        self._names: set[str] = set()
        self._ids: set[int] = set()

    def set_clusters(self, rows: Mapping[str, Cluster]) -> None:
        """Take the table of clusters."""
        own = self.numbering = next((row.numbering for row in rows.values() if row.is_local), None)
        remotes = {
            name: row
            for name, row in rows.items()
            if own and row.cluster_id_bits == own.cluster_id_bits and row.cluster_id not in (0, own.cluster_id)
        }
        for name in self.remotes.keys() - remotes.keys():
            self._names.discard(name)
            self._ids.discard(self.remotes[name].cluster_id)
        self.remotes, self._networks = remotes, None
        self.is_small = sum(row.scale for row in remotes.values()) <= self._most_nodes
        if self.is_small:
            self._names.update(remotes)

    @property
    def heard(self) -> Set[str]:
        """Names of the clusters to hear."""
        return {name for name, row in self.remotes.items() if name in self._names or row.cluster_id in self._ids}

    def use_names(self, names: Iterable[str]) -> bool:
        """Note a use for clusters, also ahead of their rows; tell whether one is new."""
        before = len(self._names)
        self._names.update(filter(None, names))
        return len(self._names) > before

    def use_identities(self, identities: Iterable[int], shift: int) -> bool:
        """Note a use for the clusters that identities are of; tell whether one is new."""
        before = len(self._ids)
        self._ids.update(identity >> shift for identity in identities)
        return len(self._ids) > before

    def use_addresses(self, addresses: Iterable[int]) -> bool:
        """Note a use for the clusters whose networks have addresses; tell whether one is new."""
        if self._networks is None:
            self._networks = PrefixMap()
            for name, row in self.remotes.items():
                for cidr in row.pod_networks:
                    self._networks.put(prefix(cidr), name)
        return self.use_names([self._networks.around(Prefix(address)) or "" for address in addresses])

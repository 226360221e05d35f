"""Finds the remote cluster of a flow's peer from its identity or address. No I/O."""

from collections.abc import Iterable

from cilia.contracts.identities import is_pod
from cilia.contracts.ids import Identity
from cilia.contracts.mesh import Cluster
from services.agent.base.address import Prefix, prefix


class RemoteClusters:
    """An index of the mesh's remote clusters, by cluster ID and by pod network."""

    def __init__(self, rows: Iterable[Cluster]) -> None:
        remotes = [row for row in rows if not row.is_local]
        self._shift = remotes[0].numbering.shift if remotes else 0
        self._by_id = {row.cluster_id: row for row in remotes}
        self._networks = [(prefix(network), row) for row in remotes for network in row.pod_networks]
        self.unknown_pods = frozenset(row.numbering.unknown_pod for row in remotes)

    def find(self, identity: int, address: int) -> Cluster | None:
        """Return the remote cluster of a pod, by its identity or, if that is 0, by its address."""
        if identity:
            return self._by_id.get(identity >> self._shift) if is_pod(Identity(identity)) else None
        return next((row for network, row in self._networks if network.holds(Prefix(address))), None)

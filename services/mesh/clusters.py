"""Maintains the lists of remote clusters and their nodes that agents receive. No I/O.

These are the tables ``clusters`` and ``remote-nodes``. A cluster's entry is published only if it
has changed, because every agent receives the update.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Any

from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES, Cluster, Membership, cluster_of
from cilia.contracts.tables import Node
from cilia.store.replica.cache import RowChange

Change = RowChange[Any, Any]


class ClusterRows:
    """The most recently published state of the tables ``clusters`` and ``remote-nodes``."""

    def __init__(self) -> None:
        self._rows: dict[str, Cluster] = {}
        self._nodes: set[NodeName] = set()
        self.sizes: Counter[str] = Counter()
        """Remote cluster -> number of its nodes."""

    def set_node(self, name: NodeName, node: Node | None) -> Change:
        """Store or delete (None) a remote node, and return the row change."""
        self.sizes[cluster_of(name)] += (node is not None) - (name in self._nodes)
        if node is None:
            self._nodes.discard(name)
        else:
            self._nodes.add(name)
        return RowChange(REMOTE_NODES, name, node)

    def set_cluster(self, name: str, claims: Membership | None, nodes: int, *, is_local: bool) -> Iterator[Change]:
        """Store or delete (None) a cluster, and yield a row change if its row differs."""
        row = None if claims is None else _row(name, claims, nodes, is_local=is_local)
        if self._rows.pop(name, None) != row:
            yield RowChange(CLUSTERS, name, row)
        if row is not None:
            self._rows[name] = row


def _row(name: str, claims: Membership, nodes: int, *, is_local: bool) -> Cluster:
    return Cluster(
        name=name,
        cluster_id=claims.numbering.cluster_id,
        cluster_id_bits=claims.numbering.cluster_id_bits,
        pod_networks=claims.pod_networks,
        is_local=is_local,
        scale=nodes and 1 << (nodes - 1).bit_length(),
        node_networks=claims.node_networks,
    )

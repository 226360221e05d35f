"""The mesh component's in-memory copy of the local etcd.

It holds this cluster's state, the list of connected clusters, and the data imported from them.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any, NamedTuple, Self, TypeVar

import msgspec

from cilia.contracts.encryption import Plan, Progress
from cilia.contracts.identities import Numbering
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.mesh import CLUSTERS, MAX_GATEWAYS, REMOTE_NODES, Cluster, Gateways, Membership, Remote, cluster_of
from cilia.contracts.pod_criteria import Relabelling, relabelling_key
from cilia.contracts.tables import Node, Pool
from cilia.model.mesh.conflicts import clash
from cilia.runtime.concurrency.notify import Broadcast
from cilia.runtime.concurrency.split_dict import SplitDict
from cilia.store.replica.cache import RowChange
from cilia.store.replica.live_rows import LiveRows
from services.mesh.config import Config
from services.mesh.exports.selection import ExportSelection
from services.mesh.membership import LocalMembership
from services.mesh.removal import imported_prefixes

T = TypeVar("T")
Change = RowChange[Any, Any]


class Connection(NamedTuple):
    """A stored connection, and the revision that wrote it. New credentials also rewrite it."""

    remote: Remote
    revision: Revision


class MeshCache:
    """The mesh component's view of the local etcd. Only the informer writes it.

    Args:
        own: The generation of the local etcd and this replica's address, if the gateways move.
    """

    def __init__(self, keys: Keys, config: Config, own: Gateways | None = None) -> None:
        self._own_gateway = own or Gateways()
        self._replicas: set[str] = set()
        self._keys = keys
        self._config = config
        self._own = LocalMembership(config.cluster, config.node_networks)
        self._tables = ClusterRows()
        self._folds: dict[str, Callable[[str, bytes | None], Iterable[Change]]] = {
            keys.endpoints: self._apply_endpoint,
            keys.identities: self._apply_identity,
            keys.nodes: self._apply_node,
            keys.pools: self._apply_pool,
            keys.numbering: self._apply_numbering,
            keys.encryption: self._apply_plan,
            relabelling_key(keys): self._apply_relabelling,
            keys.remotes: self._apply_remote,
            keys.remote_nodes: self._apply_remote_node,
            keys.remote_gateways: self._apply_remote_gateways,
            keys.mesh_replicas: self._apply_replica,
        }
        self._imported = (*imported_prefixes(keys), keys.standings, keys.remote_gateways)
        self._revision = Revision(0)
        self.prefixes: Sequence[str] = tuple(dict.fromkeys((*self._folds, *self._imported)))
        """The etcd key prefixes that this cache needs."""
        self.choice = ExportSelection(keys.export, config)
        self.remotes: dict[str, Connection] = {}
        self.remote_gateways: dict[str, Gateways] = {}
        self.imported = SplitDict[str, bytes]()
        """The imported rows and status records of all remote clusters, by etcd key."""
        self.live_rows = LiveRows(self._imported, lambda: self.imported)
        """Imported rows survive a local etcd restore, because the remote clusters are
        unaffected.
        """
        self.membership = self._own.build_membership()
        """The name, ID, networks and routing mode that the local cluster announces."""
        self.claimed_at = Revision(0)
        """The latest revision of the pools and the numbering from which ``membership`` is
        derived.
        """
        self.changed = Broadcast()
        """Notified when ``remotes``, ``membership`` or ``nodes`` changes."""

    @property
    def gateways(self) -> Gateways:
        """The record that tells remote clusters where the local gateways are."""
        own = self._own_gateway
        addresses = sorted({*own.addresses, *self._replicas}) if own.addresses else ()
        return Gateways(own.generation, tuple(addresses[:MAX_GATEWAYS]))

    @property
    def nodes(self) -> Mapping[str, Node]:
        """The nodes of the local cluster."""
        return self._own.nodes

    def why_ineligible(self) -> str:
        """Return why the local cluster cannot join a mesh, with advice; empty if it can."""
        return self._own.why_ineligible(self.choice.identities)

    def find_problem(self) -> str:
        """Return :meth:`why_ineligible`, or a conflict with a remote cluster after a local edit."""
        clashes = (clash(each.remote.membership, self.membership) for each in self.remotes.values())
        return self.why_ineligible() or next((each.text for each in clashes if each), "")

    def clear(self) -> None:
        """Discard all state before a full reload from etcd."""
        for part in (self._own, self.choice, self.remotes, self.imported, self.remote_gateways, self._replicas):
            part.clear()
        self._tables = ClusterRows()
        self.claimed_at = Revision(0)
        self.choice.set_gateways(self.gateways)
        self._update_membership()

    def blank(self) -> Self:
        """Return an empty cache with the same settings."""
        return type(self)(self._keys, self._config, self._own_gateway)

    def adopt(self, loaded: Self) -> Iterable[None]:
        """Take over the state of a loaded cache now; return the steps that update the export."""
        freeing = self.imported.drain()
        self._own, self._tables, self._revision = loaded._own, loaded._tables, loaded._revision
        self.remotes, self.imported = loaded.remotes, loaded.imported
        self.membership, self.claimed_at = loaded.membership, loaded.claimed_at
        self.remote_gateways, self._replicas = loaded.remote_gateways, loaded._replicas
        self.choice.set_gateways(self.gateways)
        self.changed.notify()
        return chain(self.choice.adopt(loaded.choice, self.membership), freeing)

    def put(self, key: str, value: bytes, revision: Revision) -> Iterable[Change]:
        """Apply a write of an etcd key, and return the resulting row changes."""
        self._revision = revision
        if key.startswith(self._imported):
            self.imported[key] = value
        return self._apply_event(key, value)

    def delete(self, key: str) -> Iterable[Change]:
        """Apply the deletion of an etcd key, and return the resulting row changes."""
        self.imported.pop(key, None)
        return self._apply_event(key, None)

    def _apply_event(self, key: str, value: bytes | None) -> list[Change]:
        for prefix, fold in self._folds.items():
            if key.startswith(prefix):
                return list(fold(key.removeprefix(prefix), value))
        return []

    def _apply_endpoint(self, name: str, value: bytes | None) -> Iterable[Change]:
        self.choice.set_endpoint(name, value)
        return ()

    def _apply_identity(self, number: str, value: bytes | None) -> Iterable[Change]:
        self.choice.set_identity(Identity(int(number)), value)
        return ()

    def _apply_node(self, name: str, value: bytes | None) -> Iterable[Change]:
        node = _decode(value, Node)
        self._own.set_node(name, node)
        self.choice.set_node(name, node)
        return self._update_membership()

    def _apply_pool(self, name: str, value: bytes | None) -> Iterable[Change]:
        if (pool := _decode(value, Pool)) is None:
            self._own.pools.pop(name, None)
        else:
            self._own.pools[name] = pool
        self.claimed_at = max(self.claimed_at, self._revision)
        return self._update_membership()

    def _apply_numbering(self, _: str, value: bytes | None) -> Iterable[Change]:
        self._own.numbering = _decode(value, Numbering) or Numbering()
        self.claimed_at = max(self.claimed_at, self._revision)
        return self._update_membership()

    def _apply_plan(self, _: str, value: bytes | None) -> Iterable[Change]:
        self.choice.set_encryption(Progress.of(_decode(value, Plan) or Plan()))
        return ()

    def _apply_relabelling(self, _: str, value: bytes | None) -> Iterable[Change]:
        self.choice.set_selectors((_decode(value, Relabelling) or Relabelling()).shared)
        return ()

    def _apply_remote(self, name: str, value: bytes | None) -> Iterable[Change]:
        if (remote := _decode(value, Remote)) is None:
            self.remotes.pop(name, None)
        else:
            self.remotes[name] = Connection(remote, self._revision)
        self.changed.notify()
        return *self._local_cluster_row(), *self._remote_row(name)

    def _apply_remote_node(self, name: str, value: bytes | None) -> Iterable[Change]:
        return self._tables.set_node(NodeName(name), _decode(value, Node)), *self._remote_row(cluster_of(name))

    def _apply_remote_gateways(self, name: str, value: bytes | None) -> Iterable[Change]:
        if (gateways := _decode(value, Gateways)) is None:
            self.remote_gateways.pop(name, None)
        else:
            self.remote_gateways[name] = gateways
        return ()

    def _apply_replica(self, address: str, value: bytes | None) -> Iterable[Change]:
        (self._replicas.discard if value is None else self._replicas.add)(address)
        self.choice.set_gateways(self.gateways)
        return ()

    def _update_membership(self) -> list[Change]:
        claims = self._own.build_membership()
        self.choice.set_membership(claims)
        self.membership = claims
        self.changed.notify()
        return list(self._local_cluster_row())

    def _local_cluster_row(self) -> Iterator[Change]:
        claims = self.membership if self.remotes else None
        return self._tables.set_cluster(self.membership.name, claims, len(self._own.nodes), is_local=True)

    def _remote_row(self, name: str) -> Iterator[Change]:
        claims = self.remotes[name].remote.membership if name in self.remotes else None
        return self._tables.set_cluster(name, claims, self._tables.sizes[name], is_local=False)


def _decode(value: bytes | None, kind: type[T]) -> T | None:
    return None if value is None else msgspec.json.decode(value, type=kind)


class ClusterRows:
    """The most recently published state of the tables ``clusters`` and ``remote-nodes``.

    These are the tables ``clusters`` and ``remote-nodes``. A cluster's entry is published only if
    it has changed, because every agent receives the update.
    """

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

"""Keeps the ipcache and the routes in sync with the remote clusters and their nodes.

After an agent restart, the existing entries for remote clusters stay until the mesh component has
sent all clusters and nodes, however long that takes. Stale entries of the local cluster can still
be deleted meanwhile.

A new cluster's pod addresses are programmed only after this node's policies have been updated for
that cluster. Until then, its pods' traffic is dropped. Otherwise deny rules would miss that
traffic, and allow rules for an earlier cluster with the same ID would match it.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Set
from dataclasses import dataclass
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import IpcacheFlag
from cilia.abi.structs import Numbering
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.mesh import Cluster
from cilia.contracts.tables import ONE_SHARD, Node
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.concurrency.notify import Broadcast, Signal, Wakeup
from cilia.table.subscriber import TableSubscriber
from services.agent.base.address import Prefix
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.reconciler import IpcacheReconciler
from services.agent.core.routes.desired import Network, RemotePrefix, Route
from services.agent.core.routes.reconciler import RouteReconciler
from services.agent.features.mesh.claims import PrefixClaim, PrefixClaims
from services.agent.features.mesh.desired import location_of, network_of, remote_cluster_entries, routes_of
from services.agent.features.mesh.subscriptions import ClusterSubscriptions

LEAVE_SECONDS: Final = 1.0
"""Interval for checking whether the last remote-cluster entry has left the ipcache."""
POLL_SECONDS: Final = 0.05
"""Interval for checking whether the routes are gone."""
NO_MESH: Final = Numbering(0, 0)


class NumberingMap:
    """The single value of cilia_numbering. The map is pinned, and outlives the agent.

    Args:
        renew_all: Forces the re-evaluation of all flows.

    Attributes:
        written: The current numbering. Initially it is the previous agent's.
    """

    def __init__(self, objects: LoadedObject, renew_all: Callable[[], None]) -> None:
        self._memory = objects.array(maps.NUMBERING)
        self._renew_all = renew_all
        self.written = self._read()

    def close(self) -> None:
        """Close the map."""
        self._memory.close()

    def write(self, numbering: Numbering) -> None:
        """Program a numbering, and apply it to existing flows too."""
        self.written = numbering
        if numbering != self._read():
            self._memory.store_u32(0, int.from_bytes(numbering.pack(), "little"))
            self._renew_all()

    async def check_drift(self) -> list[Drift]:
        """Repair the value if another program has changed it, and return the drift."""
        found = self._read()
        self.write(self.written)
        return [] if found == self.written else [Drift("numbering", (f"the value was {found}, not {self.written}",))]

    def _read(self) -> Numbering:
        return Numbering.unpack(self._memory.load_u32(0).to_bytes(4, "little"))


@dataclass(frozen=True, slots=True)
class MeshTables:
    """The tables that the follower reads. It adds and drops the shards of ``remote_nodes``."""

    clusters: TableSubscriber[str, Cluster]
    remote_nodes: TableSubscriber[NodeName, Node]
    nodes: TableSubscriber[NodeName, Node]


class RemoteClusterSync:
    """Maintains the ipcache entries and routes of remote clusters. The supervisor runs its loops.

    Args:
        tunnels: Pods of other nodes are reached through tunnels.

    Attributes:
        pinned: The previous agent's remote-cluster entries, kept until the tables are complete.
        clusters_changed: Emitted after each change of the clusters table.
        nodes_changed: Emitted after each change of the remote nodes, or of ``pinned``.
    """

    def __init__(
        self,
        tables: MeshTables,
        hearing: ClusterSubscriptions,
        word: NumberingMap,
        ipcache: IpcacheReconciler,
        routes: RouteReconciler,
        *,
        tunnels: bool,
    ) -> None:
        self._tables = tables
        self._hearing = hearing
        self._word = word
        self._ipcache = ipcache
        self._routes = routes
        self._tunnels = tunnels
        self._claims: PrefixClaims | None = None  # a cluster without a mesh pays for none
        self._shards: set[str] = set()
        self._fed: set[str] = set()
        """Shards whose snapshots have been applied to the claims."""
        self._admitted: set[tuple[str, int]] = set()
        """Names and IDs of the clusters that local policy already includes."""
        self._has_clusters = False
        self._advanced = Broadcast()
        self._left = Wakeup()
        self.clusters_changed = Signal[[]]()
        self.nodes_changed = Signal[[]]()
        self.departures = DelayedRemovals(
            routes, ipcache.plan.applied.get, lambda gone: ipcache.set_remote_prefixes(gone, word.written.shift)
        )
        self.pinned = remote_cluster_entries(ipcache.plan.applied)
        if self.pinned:
            ipcache.set_remote_prefixes(self.pinned, word.written.shift)
            routes.preserve(map(network_of, self.pinned))
            placed = (each for each in self.pinned.values() if not each.flags & IpcacheFlag.UNPLACED)
            hearing.use_identities((each.identity for each in placed), word.written.shift)

    @property
    def pending_count(self) -> int:
        """Number of remote clusters that still wait for their node list or for local policy."""
        return len(self._shards - self._fed | {name for name, _ in self._new_clusters()})

    def has_nodes(self, clusters: Set[str]) -> bool:
        """Return True if the nodes of some clusters have been written to the ipcache."""
        return clusters <= self._fed

    def _new_clusters(self) -> set[tuple[str, int]]:
        """Return the clusters that have nodes, but that local policy may not include yet.

        The identity of a cluster's unknown pods is stored before its first node.
        """
        return {(name, row.cluster_id) for name, row in self._hearing.remotes.items() if row.scale} - self._admitted

    def feed_nodes(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of local or remote nodes."""
        if self._claims is not None:
            self._claims.feed_nodes(upserts, removes)
            self._write_changes()

    def cluster_at(self, address: int) -> str:
        """Return the remote cluster whose node or pod has an address, or an empty string."""
        return self._claims.cluster_at(address) if self._claims else ""

    def set_encrypted(self, *, is_on: bool) -> None:
        """Subscribe to all clusters and store their tunnel endpoints, or stop doing so."""
        if is_on == self._hearing.needs_all:
            return
        self._hearing.use_names(self._shards)  # open connections may need them
        self._hearing.needs_all = is_on
        self.sync_subscriptions()
        if self._claims is not None and not self.pinned:
            self._write(self._claims.holding)

    def sync_subscriptions(self) -> None:
        """Subscribe to the nodes of the chosen clusters, and unsubscribe from all others."""
        received = self._hearing.subscribed
        for name in received - self._shards:
            self._tables.remote_nodes.add_shard(name)
        for name in self._shards - received:
            self._tables.remote_nodes.drop_shard(name)
        self._shards = set(received)

    async def watch_clusters(self) -> None:
        """Wait for the local nodes, and then apply changes of the clusters table until
        cancelled.
        """
        await self._tables.nodes.wait_complete()
        async for _ in self._tables.clusters.changes():
            self._hearing.set_clusters(self._tables.clusters.rows(ONE_SHARD))
            if (own := self._hearing.numbering) is None:
                self._left.set()
            else:
                self._word.write(Numbering(own.cluster_id, own.shift))
                if self._claims is None:
                    self._claims = PrefixClaims()
                    self._claims.feed_nodes(self._tables.nodes.rows(ONE_SHARD), ())
            self._claim_clusters()
            self.clusters_changed.emit()
            self.sync_subscriptions()
            self._has_clusters = True
            self._advanced.notify()

    async def admit_clusters(self) -> None:
        """Activate each new cluster's blocks once local policy includes it, until cancelled."""
        while True:
            await self._advanced.wait_until(lambda: bool(self._new_clusters()))
            newcomers = self._new_clusters()
            await self._ipcache.wait_policy(Revision(self._tables.clusters.sequence(ONE_SHARD)))
            self._admitted |= newcomers
            self._claim_clusters()
            self._advanced.notify()

    def _claim_clusters(self) -> None:
        remotes = self._hearing.remotes
        self._admitted &= {(name, row.cluster_id) for name, row in remotes.items()}
        if self._claims is not None:
            self._claims.set_clusters(remotes.values(), remotes.keys() - {name for name, _ in self._admitted})
            self._write_changes()

    async def watch_nodes(self) -> None:
        """Apply changes of the remote nodes table until cancelled."""
        table = self._tables.remote_nodes
        async for changes in table.changes():
            for change in changes:
                is_whole = table.shard_complete(change.shard)
                self.feed_nodes(change.upserts, change.removes)
                await self._ipcache.write_all()
                (self._fed.add if is_whole else self._fed.discard)(change.shard)
                await asyncio.sleep(0)
            self._advanced.notify()
            self.nodes_changed.emit()

    async def run_remote_nodes(self) -> None:
        """Run the subscription to remote nodes, once there is a mesh."""
        await self._tables.clusters.wait_until(lambda: bool(self._tables.clusters.rows(ONE_SHARD)))
        await self._tables.remote_nodes.run()

    async def prune(self) -> None:
        """Once the tables are complete, remove the previous agent's obsolete entries. Then idle."""
        await self._advanced.wait_until(lambda: self._has_clusters and not self.pending_count)
        previous, self.pinned = self.pinned, {}
        self._write_changes(previous)
        self.nodes_changed.emit()
        await self._routes.stop_preserving()
        await asyncio.Event().wait()

    async def forget_numbering(self) -> None:
        """Clear cilia_numbering whenever the local cluster leaves the mesh, until cancelled.

        The cluster may get another ID afterwards. All remote-cluster entries must be gone first, or
        their pods would be treated as local.
        """
        while True:
            while self._hearing.numbering is None and self._word.written != NO_MESH:
                if self.pinned or any(each.flags & IpcacheFlag.FOREIGN for each in self._ipcache.plan.applied.values()):
                    await asyncio.sleep(LEAVE_SECONDS)
                else:
                    self._word.write(NO_MESH)
            await self._left.wait()

    def _write_changes(self, previous: Iterable[Prefix] = ()) -> None:
        """Write the changed claims, and remove the ``previous`` prefixes that have no claim."""
        if self.pinned:
            return
        changes: dict[Prefix, PrefixClaim | None] = dict.fromkeys(previous)
        if self._claims is not None:
            changes |= self._claims.take_changes()
        self._write(changes)

    def _write(self, changes: Mapping[Prefix, PrefixClaim | None]) -> None:
        tunnels = self._tunnels or self._hearing.needs_all
        entries = {prefix: claim and location_of(claim, tunnels=tunnels) for prefix, claim in changes.items()}
        routes = routes_of(changes, tunnels=self._tunnels)
        if not self._tunnels:  # a route into the overlay leads nowhere without an entry
            self.departures.hold_back(entries, routes)
        self._ipcache.set_remote_prefixes(entries, self._word.written.shift)
        self._routes.set_remote_prefixes(routes)


class DelayedRemovals:
    """Delays the removal of remote networks from the ipcache. The supervisor runs ``run``.

    Route changes take effect later than ipcache changes, because a worker thread writes them.
    Without its ipcache entry, a remote pod would count as ``world``. Any pod that may reach
    ``world`` could then reach it, masqueraded, over the remaining native route.

    Args:
        entry_of: Returns the kernel's ipcache entry for a prefix.
        remove: Called with the delayed removals once the routes are gone.
    """

    def __init__(
        self,
        routes: RouteReconciler,
        entry_of: Callable[[Prefix], Location | None],
        remove: Callable[[Mapping[Prefix, None]], None],
    ) -> None:
        self._routes, self._entry_of, self._remove = routes, entry_of, remove
        self._networks: set[Prefix] = set()
        self._doomed: dict[Network, Route] = {}
        self._wakeup = Wakeup()

    def hold_back(self, entries: dict[Prefix, Location | None], routes: Mapping[Network, RemotePrefix | None]) -> None:
        """Move network removals out of ``entries``, until the removals in ``routes`` are
        applied.
        """
        for prefix, location in list(entries.items()):
            self._networks.discard(prefix)
            if location is None and (held := self._entry_of(prefix)) and held.flags & IpcacheFlag.UNPLACED:
                self._networks.add(prefix)
                del entries[prefix]
        for network, way in routes.items():
            self._doomed.pop(network, None)
            if way is None and (route := self._routes.plan.applied.get(network)):
                self._doomed[network] = route
        if self._networks or self._doomed:
            self._wakeup.set()

    async def run(self) -> None:
        """Apply the delayed removals once the routes are gone, until cancelled."""
        while True:
            await self._wakeup.wait(POLL_SECONDS if self._doomed else None)
            applied = self._routes.plan.applied
            self._doomed = {network: route for network, route in self._doomed.items() if applied.get(network) == route}
            if not self._doomed:
                self._remove(dict.fromkeys(self._networks))
                self._networks.clear()

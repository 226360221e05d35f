"""Applies the tables of remote clusters and their nodes to the ipcache and the routes.

The previous agent's remote-cluster entries count as desired until both tables are complete, however
long the mesh component is down. The reconcilers can thus still prune local-cluster entries.

Like a new prefix, a new cluster's blocks are programmed only once local policy includes that
cluster. Until then its pods' traffic is dropped, because deny rules would not match it, and allow
rules for the previous owner of its cluster ID would.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from cilia.abi.enums import IpcacheFlag
from cilia.abi.structs import Numbering
from cilia.concurrency.notify import Broadcast, Wakeup
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.mesh import Cluster
from cilia.contracts.tables import ONE_SHARD, Node
from cilia.table.subscriber import TableSubscriber
from services.agent.address import Prefix
from services.agent.ipcache.reconciler import IpcacheReconciler
from services.agent.mesh.claims import Claim, Claims
from services.agent.mesh.departures import Departures
from services.agent.mesh.desired import location_of, network_of, pinned_places, routes_of
from services.agent.mesh.hearing import Hearing
from services.agent.mesh.maps import NO_MESH, NumberingWord
from services.agent.routes.reconciler import RouteReconciler

LEAVE_SECONDS: Final = 1.0
"""Pause between two looks whether the kernel has forgotten the last of the other clusters."""


@dataclass(frozen=True, slots=True)
class MeshTables:
    """Mirrors that the follower reads; it adds and drops the shards of ``remote_nodes``."""

    clusters: TableSubscriber[str, Cluster]
    remote_nodes: TableSubscriber[NodeName, Node]
    nodes: TableSubscriber[NodeName, Node]


class Follower:
    """Keeper of other clusters' entries and routes. Its loops go to the supervisor.

    Args:
        tunnels: Pods of other nodes are behind tunnels.

    Attributes:
        pinned: Places that a former agent left, until the tables are complete.
        listeners: Called after each change of the table of clusters.
        node_listeners: Called after each change of the remote nodes, or of ``pinned``.
    """

    def __init__(
        self,
        tables: MeshTables,
        hearing: Hearing,
        word: NumberingWord,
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
        self._claims: Claims | None = None  # a cluster without a mesh pays for none
        self._shards: set[str] = set()
        self._fed: set[str] = set()
        """Shards whose snapshots the claims have."""
        self._admitted: set[tuple[str, int]] = set()
        """Names and ids of the clusters that policy knows of."""
        self._has_clusters = False
        self._advanced = Broadcast()
        self._left = Wakeup()
        self.listeners: list[Callable[[], None]] = []
        self.node_listeners: list[Callable[[], None]] = []
        self.departures = Departures(
            routes, ipcache.plan.applied.get, lambda gone: ipcache.set_foreign(gone, word.written.shift)
        )
        self.pinned = pinned_places(ipcache.plan.applied)
        if self.pinned:
            ipcache.set_foreign(self.pinned, word.written.shift)
            routes.keep(map(network_of, self.pinned))
            placed = (each for each in self.pinned.values() if not each.flags & IpcacheFlag.UNPLACED)
            hearing.use_identities((each.identity for each in placed), word.written.shift)

    @property
    def awaited(self) -> int:
        """Number of the clusters to hear whose nodes haven't come yet, or that wait for policy."""
        return len(self._shards - self._fed | {name for name, _ in self._newcomers()})

    def _newcomers(self) -> set[tuple[str, int]]:
        """Return the clusters that have nodes, and that policy may not know of. The identity of
        their unknown pods is stored before their first node.
        """
        return {(name, row.cluster_id) for name, row in self._hearing.remotes.items() if row.scale} - self._admitted

    def feed_nodes(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Take changes of the nodes of any cluster, ours included."""
        if self._claims is not None:
            self._claims.feed_nodes(upserts, removes)
            self._hand_on()

    def cluster_at(self, address: int) -> str:
        """Return the cluster whose node or pod has an address; empty: none of the others."""
        return self._claims.cluster_at(address) if self._claims else ""

    def set_encrypted(self, *, is_on: bool) -> None:
        """Subscribe to all clusters and store their tunnel endpoints, or stop doing so."""
        if is_on == self._hearing.needs_all:
            return
        self._hearing.use_names(self._shards)  # open connections may need them
        self._hearing.needs_all = is_on
        self.follow_hearing()
        if self._claims is not None and not self.pinned:
            self._write(self._claims.holding)

    def follow_hearing(self) -> None:
        """Hear the clusters that are to be heard now."""
        heard = self._hearing.heard
        for name in heard - self._shards:
            self._tables.remote_nodes.add_shard(name)
        for name in self._shards - heard:
            self._tables.remote_nodes.drop_shard(name)
        self._shards = set(heard)

    async def watch_clusters(self) -> None:
        """Take changes of the table of clusters until cancelled; our own nodes come first."""
        await self._tables.nodes.wait_complete()
        async for _ in self._tables.clusters.changes():
            self._hearing.set_clusters(self._tables.clusters.rows(ONE_SHARD))
            if (own := self._hearing.numbering) is None:
                self._left.set()
            else:
                self._word.write(Numbering(own.cluster_id, own.shift))
                if self._claims is None:
                    self._claims = Claims()
                    self._claims.feed_nodes(self._tables.nodes.rows(ONE_SHARD), ())
            self._claim_clusters()
            for listener in self.listeners:
                listener()
            self.follow_hearing()
            self._has_clusters = True
            self._advanced.notify()

    async def admit(self) -> None:
        """Have the blocks of new clusters count once policy knows of these, until cancelled."""
        while True:
            await self._advanced.wait_until(lambda: bool(self._newcomers()))
            newcomers = self._newcomers()
            await self._ipcache.wait_policy(Revision(self._tables.clusters.sequence(ONE_SHARD)))
            self._admitted |= newcomers
            self._claim_clusters()
            self._advanced.notify()

    def _claim_clusters(self) -> None:
        remotes = self._hearing.remotes
        self._admitted &= {(name, row.cluster_id) for name, row in remotes.items()}
        if self._claims is not None:
            self._claims.set_clusters(remotes.values(), remotes.keys() - {name for name, _ in self._admitted})
            self._hand_on()

    async def watch_nodes(self) -> None:
        """Take changes of the table of remote nodes until cancelled."""
        table = self._tables.remote_nodes
        async for changes in table.changes():
            for change in changes:
                is_whole = table.shard_complete(change.shard)
                self.feed_nodes(change.upserts, change.removes)
                (self._fed.add if is_whole else self._fed.discard)(change.shard)
                await asyncio.sleep(0)
            self._advanced.notify()
            self._tell_node_listeners()

    def _tell_node_listeners(self) -> None:
        for listener in self.node_listeners:
            listener()

    async def run_remote_nodes(self) -> None:
        """Run the mirror of remote nodes, once there is a mesh."""
        await self._tables.clusters.wait_until(lambda: bool(self._tables.clusters.rows(ONE_SHARD)))
        await self._tables.remote_nodes.run()

    async def prune(self) -> None:
        """Once the tables are complete, let go of what they don't name; then idle."""
        await self._advanced.wait_until(lambda: self._has_clusters and not self.awaited)
        former, self.pinned = self.pinned, {}
        self._hand_on(former)
        self._tell_node_listeners()
        await self._routes.release()
        await asyncio.Event().wait()

    async def forget_numbering(self) -> None:
        """Clear the word after our cluster has left the mesh, until cancelled: it may get another
        id then. No entry of another cluster outlives the word, or its pods would be ours.
        """
        while True:
            while self._hearing.numbering is None and self._word.written != NO_MESH:
                if self.pinned or any(each.flags & IpcacheFlag.FOREIGN for each in self._ipcache.plan.applied.values()):
                    await asyncio.sleep(LEAVE_SECONDS)
                else:
                    self._word.write(NO_MESH)
            await self._left.wait()

    def _hand_on(self, former: Iterable[Prefix] = ()) -> None:
        """Have the claims that changed written, in place of ``former`` places."""
        if self.pinned:
            return
        changes: dict[Prefix, Claim | None] = dict.fromkeys(former)
        if self._claims is not None:
            changes |= self._claims.take_changes()
        self._write(changes)

    def _write(self, changes: Mapping[Prefix, Claim | None]) -> None:
        tunnels = self._tunnels or self._hearing.needs_all
        entries = {prefix: claim and location_of(claim, tunnels=tunnels) for prefix, claim in changes.items()}
        routes = routes_of(changes, tunnels=self._tunnels)
        if not self._tunnels:  # a route into the overlay leads nowhere without an entry
            self.departures.hold_back(entries, routes)
        self._ipcache.set_foreign(entries, self._word.written.shift)
        self._routes.set_abroad(routes)

"""Mesh subsystem: adds the pod networks and nodes of remote clusters to the ipcache and routes."""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence, Set
from dataclasses import dataclass
from typing import Final

from cilia.abi.enums import DropReason, Hook
from cilia.abi.structs import Event
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import Identity
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES
from cilia.kernel.datapath.errors import MapError
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import unpack_ip
from services.agent.base.config import Config, RoutingMode
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.directory import ServiceDirectory, ServiceView
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.flows.reader import FlowSignal
from services.agent.core.ipcache.peers import PeerAddresses
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.routes.subsystem import RouteSubsystem
from services.agent.features.mesh.exposure import PolicyExposure
from services.agent.features.mesh.follower import MeshTables, NumberingMap, RemoteClusterSync
from services.agent.features.mesh.subscriptions import ClusterSubscriptions

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 30.0


class MeshSubsystem(Subsystem):
    """Connects this node to remote clusters. Without a mesh, it reports no status."""

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        node: NodeSubsystem,
        ipcache: IpcacheSubsystem,
        routes: RouteSubsystem,
        conntrack: ConntrackGc,
        services: ServiceDirectory,
        sinks: FlowSignal,
    ) -> None:
        """Open the map, and keep the previous agent's remote-cluster entries.

        Args:
            sinks: The consumers of the node's flow events.
        """

        async def ends() -> Set[int]:
            return await conntrack.flow_addresses() | set(map(unpack_ip, await kernel.socket_peers()))

        self._tables = MeshTables(node.clusters, node.remote_nodes, node.tables.nodes)
        tunnels = config.routing is RoutingMode.OVERLAY
        # Without tunnels, a node of an unsubscribed cluster is indistinguishable from the world.
        # An egress gateway policy would also take it for the world.
        self._hearing = ClusterSubscriptions(config.mesh_nodes if tunnels and not config.egress_gateway else math.inf)
        self._word = self.own(NumberingMap(kernel.objects, ipcache.revisions.invalidate_all_flows))
        self.follower = RemoteClusterSync(
            self._tables, self._hearing, self._word, ipcache.reconciler, routes.reconciler, tunnels=tunnels
        )
        # Remote claims go first, because the ipcache writes a removed node's blocks at once.
        node.nodes_changed.subscribe(self.follower.feed_nodes, first=True)
        self._uses = UsageWatcher(self._hearing, self.follower, UsageSources(ipcache.peers, services, sinks, ends))
        self._exposure = PolicyExposure(
            self._hearing, self.follower, node.tables.resolved, node.tables.prefixes, ipcache.peers.became_known
        )
        ipcache.peers.has_nodes = self._exposure.has_nodes
        kernel.drift_checks.add("numbering", self._word.check_drift)

    def loops(self) -> dict[str, Loop]:
        """Return the loops of the tables, and those that follow them."""
        return {
            "table clusters": self._tables.clusters.run,
            "table remote-nodes": self.follower.run_remote_nodes,
            "clusters": self.follower.watch_clusters,
            "new clusters": self.follower.admit_clusters,
            "remote nodes": self.follower.watch_nodes,
            "mesh prune": self.follower.prune,
            "departures": self.follower.departures.run,
            "unused clusters": self._uses.run,
            "mesh prefixes": self._exposure.watch_prefixes,
            "numbering": self.follower.forget_numbering,
        }

    def statuses(self) -> Iterable[LoopStatus]:
        """Report the number of subscribed clusters, and any entries kept from the previous
        agent.
        """
        kept = len(self.follower.pinned)
        if kept or self._hearing.numbering:
            why = (
                f"keeping {kept} old ipcache entries of remote clusters until the mesh and policy components respond"
                if kept
                else ""
            )
            yield LoopStatus(
                LoopName.MESH, len(self._hearing.subscribed), self.follower.pending_count or int(bool(kept)), 0, why
            )

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauge of subscribed clusters, and the counters of the tables."""
        metrics.gauge(
            "mesh_clusters_heard",
            "remote clusters whose nodes the agent subscribes to",
            lambda: len(self._hearing.subscribed),
        )
        metrics.count("table", self._tables.clusters.counters, table=CLUSTERS.name)
        metrics.count("table", self._tables.remote_nodes.counters, table=REMOTE_NODES.name)


# Detects which remote clusters this node communicates with, so that in a large mesh it subscribes
# only to their nodes.
#
# A cluster counts as used if a policy selects its pods, if a Service has backends there, or if a
# packet was dropped because one of its nodes was unknown.


@dataclass(frozen=True, slots=True)
class UsageSources:
    """The parts of the agent that reveal which remote clusters the node uses."""

    peers: PeerAddresses
    services: ServiceDirectory
    sinks: FlowSignal
    """The consumers of the node's flow events."""
    ends: Callable[[], Awaitable[Set[int]]]
    """Returns the addresses in pods' flows, and the peers of the node's own sockets."""


class UsageWatcher:
    """Watches policy, Services and drops for uses of remote clusters, once the mesh is large.

    The supervisor runs ``run``.
    """

    def __init__(self, hearing: ClusterSubscriptions, follower: RemoteClusterSync, users: UsageSources) -> None:
        self._hearing = hearing
        self._follower = follower
        self._users = users
        self._listens = False
        self._grown = Wakeup()
        follower.clusters_changed.subscribe(self._check_mesh_size)

    async def run(self) -> None:
        """Unsubscribe from unused clusters whenever the mesh becomes large, until cancelled."""
        while True:
            await self._grown.wait()
            while self._hearing.has_excess:
                try:
                    ends = await self._users.ends()
                except (MapError, OSError) as error:
                    log.warning(
                        "failed to read flows to find out which remote clusters this node still uses, will retry: %s",
                        error,
                    )
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                self._hearing.use_names(map(self._follower.cluster_at, ends))
                self._hearing.drop_unused()
                self._follower.sync_subscriptions()

    def _check_mesh_size(self) -> None:
        if self._hearing.is_small:
            return
        self._grown.set()
        if self._listens:
            return
        self._listens = True
        self._users.peers.requested.subscribe(self._on_policy_peers)
        self._users.services.service_changed.subscribe(self._on_service_change)
        self._users.sinks.subscribe(self._on_flow_events)
        self._on_policy_peers(self._users.peers)
        for name in self._users.services.views.remote:
            self._on_service_change(name, None, self._users.services.views[name])

    def _on_policy_peers(self, identities: Iterable[Identity]) -> None:
        numbering = self._hearing.numbering
        if numbering and self._hearing.use_identities(identities, numbering.shift):
            self._follower.sync_subscriptions()

    def _on_service_change(self, _name: str, _before: ServiceView | None, view: ServiceView | None) -> None:
        if view and self._hearing.use_names(backend.cluster for backend in view.backends.values()):
            self._follower.sync_subscriptions()

    def _on_flow_events(self, events: Sequence[Event], _flows: Sequence[Flow]) -> None:
        """Subscribe to clusters whose traffic was dropped for an unknown node or tunnel sender."""
        missed = {event.source for event in events if event.reason == DropReason.UNKNOWN_SENDER}
        for event in events:
            if event.reason == DropReason.NO_REMOTE_NODE:
                missed.add(event.source if event.hook == Hook.FROM_OVERLAY else event.destination)
        if self._hearing.use_addresses(set(map(unpack_ip, missed))):
            self._follower.sync_subscriptions()


def open_mesh(core: Core, group: Group) -> MeshSubsystem:
    """Open the feature."""
    conntrack, services, sinks = core.conntrack.gc, core.balancer.directory, core.flows.sinks
    return group.add(
        MeshSubsystem(core.config, core.kernel, core.node, core.ipcache, core.routes, conntrack, services, sinks)
    )

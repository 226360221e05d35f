"""Mesh subsystem: adds the pod networks and nodes of remote clusters to the ipcache and routes."""

import math
from collections.abc import Iterable, Set

from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import unpack_ip
from services.agent.base.config import Config, RoutingMode
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import Subsystem
from services.agent.core.balancer.directory import ServiceDirectory
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.flows.reader import FlowSignal
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.routes.subsystem import RouteSubsystem
from services.agent.features.mesh.exposure import PolicyExposure
from services.agent.features.mesh.follower import MeshTables, RemoteClusterSync
from services.agent.features.mesh.maps import NumberingMap
from services.agent.features.mesh.subscriptions import ClusterSubscriptions
from services.agent.features.mesh.usage import UsageSources, UsageWatcher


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

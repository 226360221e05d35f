"""Mesh: the networks, blocks and nodes of other clusters, in the ipcache and the routes."""

from collections.abc import Iterable

from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES
from cilia.lifecycle import Loop
from cilia.metrics import Metrics
from services.agent.balancer.directory import ServiceDirectory
from services.agent.config import Config, RoutingMode
from services.agent.drift.loop import Look
from services.agent.flows.reader import Sink
from services.agent.ipcache.room import IpcacheRoom
from services.agent.kernel import Kernel
from services.agent.mesh.follower import Follower, MeshTables
from services.agent.mesh.hearing import Hearing
from services.agent.mesh.maps import NumberingWord
from services.agent.mesh.uses import Uses
from services.agent.node.room import NodeRoom
from services.agent.room import Room
from services.agent.routes.room import RouteRoom


class MeshRoom(Room):
    """Other clusters, as far as the node reaches them. Without any it shows in no status."""

    def __init__(self, config: Config, kernel: Kernel, node: NodeRoom, ipcache: IpcacheRoom, routes: RouteRoom) -> None:
        self._peers = ipcache.peers
        self._tables = MeshTables(node.clusters, node.remote_nodes, node.tables.nodes)
        self._hearing = Hearing(config.mesh_nodes)
        self._word = NumberingWord(kernel.objects, ipcache.revisions.renew_all)
        tunnels = config.routing is RoutingMode.OVERLAY
        self._follower = Follower(
            self._tables, self._hearing, self._word, ipcache.reconciler, routes.reconciler, tunnels=tunnels
        )
        node.feeds.append(self._follower.feed_nodes)

    def listen(self, services: ServiceDirectory, sinks: list[Sink]) -> None:
        """Learn of uses for other clusters from services and from events, beside policy."""
        uses = Uses(self._hearing, self._peers, services, sinks, self._follower.follow_hearing)
        self._follower.listeners.append(uses.begin)

    def loops(self) -> dict[str, Loop]:
        """Return the loops of the tables, and those that follow them."""
        return {
            "table clusters": self._tables.clusters.run,
            "table remote-nodes": self._follower.run_remote_nodes,
            "clusters": self._follower.watch_clusters,
            "remote nodes": self._follower.watch_nodes,
            "mesh prune": self._follower.prune,
            "numbering": self._follower.forget_numbering,
        }

    def looks(self) -> dict[str, Look]:
        """Return the look at cilia_numbering."""
        return {"numbering": self._word.look}

    def statuses(self) -> Iterable[LoopStatus]:
        """Return how many clusters are heard, and whether those of a former agent are in force."""
        kept = len(self._follower.pinned)
        if kept or self._hearing.numbering:
            why = f"{kept} entries of other clusters stay as they were, until the mesh service answers" if kept else ""
            yield LoopStatus(LoopName.MESH, len(self._hearing.heard), self._follower.awaited or int(bool(kept)), 0, why)

    def measure(self, metrics: Metrics) -> None:
        """Show how many clusters are heard, and the counters of the tables."""
        metrics.gauge("mesh_clusters_heard", "remote clusters whose nodes it hears", lambda: len(self._hearing.heard))
        metrics.count("table", self._tables.clusters.counters, table=CLUSTERS.name)
        metrics.count("table", self._tables.remote_nodes.counters, table=REMOTE_NODES.name)

    def close(self) -> None:
        """Give the map back."""
        self._word.close()

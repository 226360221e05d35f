"""Collects the WireGuard peers and pod networks from the control plane's data, and notifies the
encryption subsystem when they change.
"""

from collections.abc import Callable, Iterable, Mapping

from cilia.abi.enums import IpcacheFlag
from cilia.contracts.encryption import Phase, Plan, Rotation
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import ONE_SHARD, Node
from services.agent.address import HOST_BITS, Prefix, number, prefix, text
from services.agent.encryption.desired import Members, pod_prefixes
from services.agent.mesh.follower import Follower
from services.agent.node.subsystem import NodeSubsystem


class Sources:
    """The tables of nodes, pools, clusters and remote nodes."""

    def __init__(self, node: NodeSubsystem, mesh: Follower, changed: Callable[[], None]) -> None:
        self._node, self._mesh, self._changed = node, mesh, changed
        self._name = node.registration.node
        self._seen: Mapping[NodeName, Node] = {}
        node.feeds.append(self._feed)
        mesh.listeners.append(changed)
        mesh.node_listeners.append(changed)

    @property
    def own_row(self) -> Node | None:
        """This node's row."""
        return self._node.tables.nodes.rows(ONE_SHARD).get(self._name)

    def members(self) -> Members | None:
        """Return the other nodes, or None while the table of nodes is incomplete."""
        local, remote = self._node.tables.nodes, self._node.remote_nodes
        if not local.complete:
            return None
        self._seen = dict(local.rows(ONE_SHARD))
        nodes = [row for name, row in self._seen.items() if name != self._name]
        for cluster in remote.shards:
            nodes += [
                row for row in remote.rows(cluster).values() if self._mesh.cluster_at(number(row.ipv4)) == cluster
            ]
        return Members(nodes, {text(each.address) for each in self._mesh.pinned if each.length == HOST_BITS})

    def prefixes(self) -> dict[Prefix, int] | None:
        """Return the pod networks, or None while the table of pools is incomplete."""
        pools, clusters = self._node.tables.pools, self._node.clusters.rows(ONE_SHARD).values()
        remote = [prefix(cidr) for each in clusters if not each.is_local for cidr in each.pod_networks]
        remote += [each for each, entry in self._mesh.pinned.items() if entry.flags & IpcacheFlag.UNPLACED]
        return pod_prefixes(pools.rows(ONE_SHARD).values(), remote) if pools.complete else None

    def lagging(self, plan: Plan) -> str:
        """Return which keys have not arrived yet for a PEERS step; empty if all have."""
        is_rising = plan.step.phase is Phase.PEERS and plan.target.phase is not Phase.OFF
        remote = self._node.remote_nodes
        for cluster, revision in plan.revisions if is_rising or plan.step.rotation is Rotation.PEERS else ():
            if not cluster:
                if self._node.tables.nodes.sequence(ONE_SHARD) < revision:
                    return "the WireGuard keys of the other nodes have not arrived yet"
            elif self._is_awaited(plan, cluster) and (
                cluster not in remote.shards or remote.sequence(cluster) < revision
            ):
                return f"the WireGuard keys of cluster {cluster} have not arrived yet"
        return ""

    async def watch_pools(self) -> None:
        """Report changes of the pools until cancelled."""
        while True:
            await self._node.registration.pools_heard.wait()
            self._changed()

    def _is_awaited(self, plan: Plan, cluster: str) -> bool:
        clusters = self._node.clusters
        return f"{cluster}/" not in plan.skipped and (not clusters.complete or cluster in clusters.rows(ONE_SHARD))

    def _feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Ignore changes of other nodes' labels and blocks, which are the most frequent."""
        differs = (_peer_fields(row) != _peer_fields(self._seen.get(name)) for name, row in upserts.items())
        if any(removes) or self._name in upserts or any(differs):
            self._changed()


def _peer_fields(row: Node | None) -> object:
    return row and (row.ipv4, row.ipv6, row.wireguard)

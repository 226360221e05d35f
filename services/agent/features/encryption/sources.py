"""Collects the WireGuard peers and pod networks from the control plane's data, and notifies the
encryption subsystem when they change.
"""

import time
from collections.abc import Callable, Iterable, Mapping

from msgspec.structs import replace

from cilia.abi.enums import EncryptedKind, IpcacheFlag
from cilia.contracts.encryption import Phase, Plan, Rotation
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import ONE_SHARD, Node
from services.agent.base.address import HOST_BITS, Prefix, cidr_of, ip_text, ip_to_int, prefix
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.encryption.coverage import Coverage, TableSnapshot
from services.agent.features.encryption.desired import Members, local_addresses, pod_prefixes
from services.agent.features.mesh.follower import RemoteClusterSync


class PeerSources:
    """The tables of nodes, pools, clusters and remote nodes."""

    def __init__(
        self, node: NodeSubsystem, mesh: RemoteClusterSync, changed: Callable[[], None], coverage: dict[str, Coverage]
    ) -> None:
        self.coverage = coverage
        """The addresses with encrypted traffic, by table, as of :meth:`update_coverage`."""
        self._node, self._mesh, self._changed = node, mesh, changed
        self._name = node.registration.node
        self._seen: Mapping[NodeName, Node] = {}
        node.nodes_changed.subscribe(self._on_nodes_change)
        mesh.clusters_changed.subscribe(changed)
        mesh.nodes_changed.subscribe(changed)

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
                row for row in remote.rows(cluster).values() if self._mesh.cluster_at(ip_to_int(row.ipv4)) == cluster
            ]
        return Members(nodes, {ip_text(each.address) for each in self._mesh.pinned if each.length == HOST_BITS})

    @property
    def lost_addresses(self) -> list[str]:
        """The covered addresses that a restore of etcd has removed from their tables."""
        return sorted(name for each in self.coverage.values() for name in each.lost)

    @property
    def lost_nodes(self) -> frozenset[str]:
        """The lost addresses that belong to nodes."""
        return frozenset(self.coverage.get("nodes", Coverage()).lost)

    def release_nodes(self, deleted: Iterable[str]) -> None:
        """Stop covering the lost addresses of deleted nodes."""
        if (kept := self.lost_nodes.difference(deleted)) != self.lost_nodes:
            nodes = self.coverage["nodes"]
            self.coverage = self.coverage | {"nodes": replace(nodes, lost={each: nodes.lost[each] for each in kept})}
            self._changed()

    def update_coverage(self, plan: Plan, members: Members | None) -> None:
        """Update the coverage from the tables whose addresses the plan's step encrypts."""
        nodes, pools, clusters = self._node.tables.nodes, self._node.tables.pools, self._node.clusters
        listings: dict[str, TableSnapshot | None] = {}
        if plan.step.phase.includes(Phase.SENDING):
            local = {cidr_of(each): kind for each, kind in pod_prefixes(pools.rows(ONE_SHARD).values(), ()).items()}
            remote = dict.fromkeys(self._remote_networks(), EncryptedKind.PODS)
            listings["pools"] = TableSnapshot(local, pools.sequence(ONE_SHARD)) if pools.complete else None
            listings["clusters"] = TableSnapshot(remote, clusters.sequence(ONE_SHARD)) if clusters.complete else None
        if plan.step.phase.includes(Phase.NODES_SENDING):
            addresses = dict.fromkeys(local_addresses(members.nodes if members else ()), EncryptedKind.NODE)
            listings["nodes"] = TableSnapshot(addresses, nodes.sequence(ONE_SHARD)) if members else None
        self.coverage = {
            table: self.coverage.get(table, Coverage()).updated_from(
                each, ordered_ns=plan.ordered_ns, now_ns=time.time_ns()
            )
            for table, each in listings.items()
        }

    def node_addresses(self) -> set[str]:
        """Return the addresses that node-to-node encryption covers."""
        return set(self._covered("nodes"))

    def prefixes(self) -> dict[Prefix, int] | None:
        """Return the pod networks, or None while the table of pools is incomplete."""
        pools, remote = self._node.tables.pools, list(map(prefix, self._remote_networks()))
        remote += [each for each, entry in self._mesh.pinned.items() if entry.flags & IpcacheFlag.UNPLACED]
        covered = {prefix(cidr): kind for cidr, kind in (self._covered("clusters") | self._covered("pools")).items()}
        return covered | pod_prefixes(pools.rows(ONE_SHARD).values(), remote) if pools.complete else None

    def _covered(self, table: str) -> dict[str, int]:
        return self.coverage.get(table, Coverage()).entries

    def _remote_networks(self) -> list[str]:
        clusters = self._node.clusters.rows(ONE_SHARD).values()
        return [cidr for each in clusters if not each.is_local for cidr in each.pod_networks]

    def describe_missing_keys(self, plan: Plan) -> str:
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

    def _on_nodes_change(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Ignore changes of other nodes' labels and blocks, which are the most frequent."""
        differs = (_peer_fields(row) != _peer_fields(self._seen.get(name)) for name, row in upserts.items())
        if any(removes) or self._name in upserts or any(differs):
            self._changed()


def _peer_fields(row: Node | None) -> object:
    return row and (row.ipv4, row.ipv6, row.wireguard)

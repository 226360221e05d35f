"""Subscribes to the clusters whose nodes a local policy would otherwise allow by mistake.

The nodes of an unsubscribed cluster have the identity of the world, or of a CIDR prefix. That is
safe only while no local policy gives such an identity more access than ``remote-node``. A policy
that does is activated only after those nodes have arrived.
"""

import asyncio
from collections.abc import Callable, Mapping, Set
from socket import IPPROTO_TCP
from typing import TYPE_CHECKING, Any, Final

from cilia.contracts.identities import Reserved, is_remote_node
from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import is_shared_set
from cilia.contracts.tables import (
    BY_NAME,
    DNS_PROTOCOLS,
    ONE_SHARD,
    PROXY_PROTOCOL,
    PolicyEntry,
    PolicyKey,
    PrefixRow,
    SubjectKey,
)
from cilia.table.subscriber import TableSubscriber
from services.agent.base.address import prefix
from services.agent.core.ipcache.prefixes import PrefixMap
from services.agent.features.mesh.follower import RemoteClusterSync
from services.agent.features.mesh.subscriptions import ClusterSubscriptions

if TYPE_CHECKING:
    from cilia.model.policy.engine.verdict import Verdict

_IP_PROTOCOLS: Final = {PROXY_PROTOCOL: IPPROTO_TCP} | {pseudo: real for real, pseudo in DNS_PROTOCOLS.items()}


def peers_allowed_more_than_nodes(entries: Mapping[PolicyKey, PolicyEntry], peers: Set[Identity]) -> set[Identity]:
    """Return the external peers to which a policy allows more than to ``remote-node``."""
    from cilia.model.policy.engine.verdict import StateLookup  # only the agents of a large mesh load it

    lookup, node = StateLookup(entries, ip_version=0), Identity(Reserved.REMOTE_NODE)
    if any(key.identity == BY_NAME or key.is_domain_names or _has_fqdns(row) for key, row in entries.items()):
        return set(peers)  # any name may resolve to a node's address
    # A verdict can change only at the start of a port range, or just after its end.
    packets = {
        (key.egress, _IP_PROTOCOLS.get(key.protocol, key.protocol), port & 0xFFFF)
        for key in entries
        for port in (key.port, key.port + (0x10000 >> key.port_bits))
    }
    wider: set[Identity] = set()
    for egress, protocol, port in packets:
        of_node = lookup.decide(node, egress=egress, protocol=protocol, port=port)
        for peer in peers - wider:
            if _allows_more(lookup.decide(peer, egress=egress, protocol=protocol, port=port), of_node):
                wider.add(peer)
    return wider


def _has_fqdns(entry: PolicyEntry) -> bool:
    return entry.layer7 is not None and any(rule.fqdns for rule in entry.layer7.rules)


def _allows_more(verdict: "Verdict", other: "Verdict") -> bool:
    rules, other_rules = (each.layer7 or (each.entry and each.entry.names) for each in (verdict, other))
    return verdict.allowed and (not other.allowed or bool(other_rules and other_rules != rules))


class PolicyExposure:
    """Compares local policy with remote clusters' node networks, once the mesh is large.

    The supervisor runs ``watch_prefixes``.

    Args:
        changed: Called when nodes have arrived that a policy may be waiting for.
    """

    def __init__(
        self,
        hearing: ClusterSubscriptions,
        follower: RemoteClusterSync,
        resolved: TableSubscriber[SubjectKey, PolicyEntry],
        prefixes: TableSubscriber[str, PrefixRow],
        changed: Callable[[], None],
    ) -> None:
        self._changed = changed
        self._hearing = hearing
        self._follower = follower
        self._resolved = resolved
        self._prefixes = prefixes
        self._grown = asyncio.Event()
        self._clusters: dict[Identity, set[str]] = {}
        """The clusters whose nodes may have each external identity."""
        self._unknown: set[Identity] = set()
        """The keys of ``_clusters`` with a cluster whose nodes are missing, or may be dropped."""
        self._safe: dict[str, Mapping[SubjectKey, PolicyEntry]] = {}
        """The rows of each shard that was found to need none of those nodes."""
        follower.clusters_changed.subscribe(self._check_networks)
        follower.nodes_changed.subscribe(self._check_nodes)

    def has_nodes(self, subject: Identity) -> bool:
        """Subscribe to the nodes that a subject's policy needs; return True if they are known."""
        shard = str(subject)
        if not self._unknown or is_shared_set(subject) or (rows := self._resolved.rows(shard)) == self._safe.get(shard):
            return True
        exposed = peers_allowed_more_than_nodes({key.key: entry for key, entry in rows.items()}, self._unknown)
        if not exposed:
            self._safe = {each: self._safe[each] for each in self._resolved.shards if each in self._safe}
            self._safe[shard] = dict(rows)
        elif self._hearing.use_names(name for identity in exposed for name in self._clusters[identity]):
            self._follower.sync_subscriptions()
        return all(self._follower.has_nodes(self._clusters[identity]) for identity in exposed)

    async def watch_prefixes(self) -> None:
        """Check all policies when the identities in a node network change, until cancelled."""
        await self._grown.wait()
        while True:
            self._check_networks()
            await _wait_update(self._prefixes)

    def _check_networks(self) -> None:
        clusters = {} if self._hearing.is_small else self._clusters_by_identity()
        if clusters != self._clusters:
            self._clusters = clusters
            self._grown.set()
            self._check_nodes(force=True)

    def _clusters_by_identity(self) -> dict[Identity, set[str]]:
        identities = PrefixMap[Identity]()
        for cidr, row in self._prefixes.rows(ONE_SHARD).items():
            if not is_remote_node(row.identity):
                identities.put(prefix(cidr), row.identity)
        identities.put(prefix("0.0.0.0/0"), Identity(Reserved.WORLD_IPV4))
        identities.put(prefix("::/0"), Identity(Reserved.WORLD_IPV6))
        clusters: dict[Identity, set[str]] = {}
        for name, cluster in self._hearing.remotes.items():
            for network in map(prefix, cluster.node_networks or ("::/0",)):
                for identity in filter(None, map(identities.around, (network, *identities.within(network)))):
                    clusters.setdefault(identity, set()).add(name)
        return clusters

    def _check_nodes(self, *, force: bool = False) -> None:
        kept = {name for name in self._hearing.used if self._follower.has_nodes({name})}
        unknown = {identity for identity, names in self._clusters.items() if not names <= kept}
        if force or unknown != self._unknown:
            self._unknown, self._safe = unknown, {}
            for shard in self._resolved.shards:
                self.has_nodes(Identity(int(shard)))
            self._changed()


async def _wait_update(table: TableSubscriber[Any, Any]) -> None:
    """Wait until a shard advances. ``changes`` cannot be used, because it has only one reader."""

    def sequences() -> dict[str, int]:
        return {shard: table.sequence(shard) for shard in table.shards}

    before = sequences()
    await table.wait_until(lambda: sequences() != before)

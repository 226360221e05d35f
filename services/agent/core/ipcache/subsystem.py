"""Ipcache subsystem: maintains the identity and node of each address in cilia_ipcache."""

from collections.abc import Iterable

from cilia.abi import maps
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.ids import Revision
from cilia.contracts.tables import ONE_SHARD
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import Prefix, ip_to_int
from services.agent.base.config import Config
from services.agent.base.datapath.drift.throttle import throttle_check
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import MapEntryCounters, Subsystem
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.ipcache.desired import Ipcache
from services.agent.core.ipcache.drift import IpcacheDrift
from services.agent.core.ipcache.generations import GenerationPoller
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.maps import IpcacheMap
from services.agent.core.ipcache.new_owners import NewOwners
from services.agent.core.ipcache.peers import PeerAddresses
from services.agent.core.ipcache.reconciler import EnforcedPolicy, IpcacheReconciler, IpcacheSources
from services.agent.core.ipcache.revisions import AddressRevisions
from services.agent.core.node.pool import Addresses
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.subsystem import PolicySubsystem


class IpcacheSubsystem(Subsystem):
    """Ipcache of the node, and the revisions of addresses, cilia_addresses."""

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        node: NodeSubsystem,
        policy: PolicySubsystem,
        conntrack: ConntrackGc,
        inherited: dict[Prefix, Location],
    ) -> None:
        """Open the maps, in which the previous agent left the entries ``inherited``."""
        tables = node.tables
        own = filter(None, (config.ipv4, config.ipv6))
        self.desired = Ipcache(config.node, *own, tunnels=config.has_tunnel or bool(kernel.devices.encryption.port))
        for address in config.barred:
            self.desired.block_address(ip_to_int(address))
        self.revisions = self.own(AddressRevisions(kernel.objects))
        self._map = self.own(IpcacheMap(kernel.objects, self.revisions, inherited))
        self.reconciler = IpcacheReconciler(
            self.desired,
            self._map,
            IpcacheSources(tables.nodes, tables.prefixes, tables.node_feed),
            EnforcedPolicy(policy.reconciler.wait_revision, policy.reconciler.inherit_verdicts),
        )
        self._drift = IpcacheDrift(self.reconciler, self._map, kernel.readers.run, self.revisions.invalidate_all_flows)
        self._owners = GenerationPoller(
            node.bus,
            lambda: self.desired.with_known_owners(conntrack.peers),
            self.reconciler.set_generations,
            lambda: tables.nodes.sequence(ONE_SHARD),
            record=self.own(NewOwners(kernel.objects)).record,
        )
        self._owners.restore(self._map.entries)
        self.peers = policy.peers = PeerAddresses(tables.addresses, self.reconciler, policy.reconciler.peers_known)
        node.pools_changed.subscribe(self.reconciler.set_pools)
        kernel.drift_checks.add("ipcache", throttle_check(self._drift.check_drift, lambda: self.reconciler.desired))
        node.nodes_changed.subscribe(self.reconciler.feed_nodes)
        node.registered.subscribe(self._set_gateways)

    async def catch_up(self, revision: Revision) -> None:
        """Wait until the kernel has the policies and addresses of a revision, and no older ones."""
        await self.reconciler.wait_policy(revision)
        await self.peers.catch_up(revision)
        await self.reconciler.wait_pruned()

    def _set_gateways(self, gateways: Addresses) -> None:
        """Add the pods' gateways to the ipcache as addresses of this node."""
        self.reconciler.set_pod_gateways(ip_to_int(gateway) for gateway in gateways if gateway)

    def loops(self) -> dict[str, Loop]:
        """Return all loops."""
        return {
            "addresses": self.peers.watch,
            "former addresses": self.peers.forget_departed,
            "unused addresses": self.peers.forget_unused,
            "owners of addresses": self._owners.run,
            "prefixes": self.reconciler.watch_prefixes,
            "ipcache": self.reconciler.run,
            "ipcache prune": self.reconciler.prune,
        }

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the state of cilia_ipcache."""
        ipcache = self.reconciler
        yield LoopStatus(LoopName.IPCACHE, ipcache.desired, ipcache.pending, ipcache.failures, ipcache.last_error)

    def errors(self) -> Iterable[str]:
        """Return why entries are missing."""
        return (self.reconciler.last_error,)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauges of entries, pending entries and peer identities."""
        ipcache = self.reconciler
        metrics.gauge("ipcache_entries", "entries in the map cilia_ipcache", lambda: ipcache.desired)
        text = "peer identities that this node's policies select"
        metrics.gauge("peer_identities", text, lambda: len(self.peers))
        metrics.gauge("ipcache_pending", "entries not yet written to the map cilia_ipcache", lambda: ipcache.pending)

    def map_entries(self) -> MapEntryCounters:
        """Return a function that counts the entries of cilia_ipcache."""
        return {maps.IPCACHE.name: lambda: self.reconciler.desired}

"""Ipcache subsystem: maintains the identity and node of each address in cilia_ipcache."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, Protocol

from cilia.abi import maps
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.ids import Revision
from cilia.contracts.tables import ONE_SHARD
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import HOST_BITS, Prefix, cidr_of, ip_to_int
from services.agent.base.config import Config
from services.agent.base.datapath.drift.loop import read_between_writes, throttle_check
from services.agent.base.datapath.drift.reporter import Drift, summarise_drift
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.reconcile.plan import Differences
from services.agent.base.subsystem import MapEntryCounters, Subsystem
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.ipcache.desired import Ipcache
from services.agent.core.ipcache.generations import GenerationPoller, NewOwners
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.maps import IpcacheMap
from services.agent.core.ipcache.peers import PeerAddresses
from services.agent.core.ipcache.reconciler import EnforcedPolicy, IpcacheReconciler, IpcacheSources
from services.agent.core.ipcache.revisions import AddressRevisions
from services.agent.core.node.pool import Addresses
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.subsystem import PolicySubsystem

MAX_INCONCLUSIVE: Final = 10
"""If writes overlap the digest in this many checks in a row, the entries are compared anyway."""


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


# Detects and repairs external changes to the BPF map cilia_ipcache.
#
# The map can be large, so individual entries are compared only if a digest of the map differs.


class DigestedTable(Protocol):
    """Kernel table with a digest, such as :class:`IpcacheMap`."""

    digest: int
    writes: int

    def read(self) -> dict[Prefix, Location]:
        """Return the entries in the kernel."""
        ...

    def read_digest(self) -> int:
        """Return the digest of the entries in the kernel."""
        ...

    def adopt(self, differences: Differences[Prefix, Location], /) -> None:
        """Update the digest to match the differing entries that were found in the kernel."""
        ...


class IpcacheDrift:
    """Checks cilia_ipcache for drift, and makes the reconciler repair it.

    Args:
        in_thread: Runs a function in a worker thread.
        renew_all: Makes the data plane re-evaluate all flows.
    """

    def __init__(
        self,
        reconciler: IpcacheReconciler,
        table: DigestedTable,
        in_thread: Callable[..., Awaitable[Any]],
        renew_all: Callable[[], None],
    ) -> None:
        self._reconciler = reconciler
        self._table = table
        self._in_thread = in_thread
        self._renew_all = renew_all
        self._inconclusive = 0

    async def check_drift(self) -> list[Drift]:
        """Check and repair the map once, and return the differences."""
        digest = await read_between_writes(lambda: self._in_thread(self._table.read_digest), self._write_count)
        self._inconclusive = (self._inconclusive + 1) % MAX_INCONCLUSIVE if digest is None else 0
        if self._inconclusive or digest == self._table.digest:
            return []
        self._reconciler.plan.begin_check()  # a large map is rarely read without a write in between
        found: dict[Prefix, Location] = await self._in_thread(self._table.read)
        differences: Differences[Prefix, Location] = {}
        for some in self._reconciler.plan.compare(found):
            self._table.adopt(some)
            differences |= some
            await asyncio.sleep(0)
        await self._reconciler.write_all()
        if any(prefix.length < HOST_BITS for prefix in differences):
            self._renew_all()
        described = (
            f"{cidr_of(prefix)} was {present or 'missing'}, not {written or 'missing'}"
            for prefix, (present, written) in differences.items()
        )
        return [summarise_drift("ipcache", described, len(differences))] if differences else []

    def _write_count(self) -> int:
        return self._table.writes

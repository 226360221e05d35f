"""Node subsystem: registers the node, sends heartbeats, obtains blocks of pod addresses, and
subscribes to the control plane's data.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from cilia.abi import maps
from cilia.abi.enums import GatewayFamily
from cilia.bus import Bus
from cilia.contracts.agent import LoopName, LoopStatus, TableStatus
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.ipam import RegisterNode
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES
from cilia.contracts.tables import ONE_SHARD, Node, Pool
from cilia.envoy.program import EnvoyProgram
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.concurrency.notify import Signal, Wakeup
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from cilia.table.shard import Change
from cilia.table.subscriber import TableSubscriber
from services.agent.base.address import ip_text, ip_to_int, is_ipv4, pack_ip, unpack_ip
from services.agent.base.config import Config, RoutingMode
from services.agent.base.datapath.drift.loop import differences, read_between_writes
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.devices import set_gateways
from services.agent.base.subsystem import Subsystem
from services.agent.core.node.directory import NameDirectory
from services.agent.core.node.pool import Addresses, AddressPool
from services.agent.core.node.registration import MEMBERSHIP_FILE, Registration
from services.agent.core.node.releases import RELEASES_FILE, read_releases, write_releases
from services.agent.core.node.tables import Tables

log = logging.getLogger(__name__)

POOLS_SECONDS: Final = 5.0
"""How long a registration waits for the pools table."""
CHECK_SECONDS: Final = 15.0
RENEW_SECONDS: Final = 30.0
"""Interval between registrations while the node's row lacks ``keeps_pod_addresses``."""


class NodeSubsystem(Subsystem):
    """The node as a member of its cluster.

    Attributes:
        bus: The connection to the control plane.
        tables: The node's subscriptions to the cluster's tables.
        clusters, remote_nodes: Mesh tables, run by the mesh subsystem; empty without a mesh.
        directory: Looks up the names of remote pods and policies on demand.
        registered: Emitted after each registration, in order, with the gateways of pods.
        comparison_due: Emitted in each registration with its revision, to compare rows with pods.
        nodes_changed: Emitted with each change of the nodes table.
        pools_changed: Emitted with all pools after each change.
    """

    def __init__(self, config: Config, kernel: Kernel, bus: Bus) -> None:
        self._kernel = kernel
        self.bus = bus
        self.tables = Tables.subscribe(bus, config.node)
        self.clusters = TableSubscriber(bus, CLUSTERS, [ONE_SHARD], is_optional=True)
        self.remote_nodes = TableSubscriber(bus, REMOTE_NODES, is_optional=True)
        self.directory = NameDirectory(bus)
        self.gateways = self.own(GatewayMap(kernel.objects))
        releases = Path(config.state_directory) / RELEASES_FILE
        self.pool = AddressPool(
            config.versions, released=read_releases(releases), save=partial(write_releases, releases)
        )
        self._own_pools = (config.pool, config.pool6)
        self.registered = Signal[Addresses](lambda: [(self.pool.gateways,)] if kernel.host.gateways else [])
        self.comparison_due = Signal[Revision]()
        self.nodes_changed = Signal[Mapping[NodeName, Node], Iterable[NodeName]](self._current_nodes)
        self.pools_changed = Signal[Iterable[Pool]]()
        routing = "native" if config.routing is RoutingMode.NATIVE else f"vxlan:{config.vxlan_port}"
        self._is_unflagged, self._unflagged = False, Wakeup()
        """The node's row lacks ``keeps_pod_addresses``, as it does if release 0.4 wrote it."""
        self._envoy = EnvoyPresence(config.proxy.envoy)
        own = RegisterNode(
            config.node,
            config.ipv4,
            config.ipv6,
            config.labels,
            *self._own_pools,
            routing=routing,
            has_envoy=self._envoy.is_installed,
            has_host_firewall=config.host_firewall,
            has_egress_gateway=config.egress_gateway,
            keeps_pod_addresses=True,
        )
        file = Path(config.state_directory) / MEMBERSHIP_FILE
        self.registration = Registration(bus, own, self.pool, file, self._on_registered)
        kernel.drift_checks.add("gateways", lambda: self.gateways.check_drift(kernel.readers.run))

    async def _on_registered(self, revision: Revision) -> None:
        await self._await_pools()
        gateways = self.pool.gateways
        self._kernel.host.gateways = [*filter(None, gateways)]
        await self._kernel.links.run(set_gateways, self._kernel.devices.host, self._kernel.host.gateways)
        self.gateways.write(ip_to_int(gateway) for gateway in gateways if gateway)
        self.registered.emit(gateways)
        self.comparison_due.emit(revision)

    def loops(self) -> dict[str, Loop]:
        """Return the loops of the tables and of the registration."""
        return {
            **{f"table {name}": table.run for name, table in self.tables.by_name().items()},
            "nodes": self._watch_nodes,
            "pools": self._watch_pools,
            "pod changes": self.directory.run,
            "registration": self.registration.run,
            "registration renewal": self._renew_registration,
            "envoy presence": partial(self._envoy.run, self.registration),
            "blocks": self.registration.request_blocks,
            "spare blocks": self.registration.return_blocks,
        }

    def warnings(self) -> list[str]:
        """Return why the installed Envoy is unusable."""
        return self._envoy.warnings()

    async def _await_pools(self) -> None:
        """Wait until the pool of each block is known, before any address is allocated."""
        try:
            async with asyncio.timeout(POOLS_SECONDS):
                await self.tables.pools.wait_complete()
                self._apply_pools()
                await self.registration.pools_heard.wait_until(lambda: all(map(self.pool.knows, self.pool.blocks)))
        except TimeoutError:
            log.warning(
                "the address pool of some of this node's pod CIDRs is not known yet; assuming the pool in the agent's settings"
            )

    async def _watch_pools(self) -> None:
        async for _ in self.tables.pools.changes():
            self._apply_pools()
            self.pools_changed.emit(self.tables.pools.rows(ONE_SHARD).values())

    def _apply_pools(self) -> None:
        self.pool.set_pools(self.tables.pools.rows(ONE_SHARD), self._own_pools)
        self.registration.pools_heard.notify()

    async def _watch_nodes(self) -> None:
        async for changes in self.tables.nodes.changes():
            self.bus.known_nodes = len(self.tables.nodes.rows(ONE_SHARD))
            for change in changes:
                self._check_own_row(change)
                await self.tables.node_feed.deliver(self._with_mutual_flags(change), self.nodes_changed.emit)

    def _current_nodes(self) -> list[tuple[Mapping[NodeName, Node], Iterable[NodeName]]]:
        rows = self.tables.nodes.rows(ONE_SHARD)
        return [(rows, ())] if rows else []

    def _with_mutual_flags(self, change: Change[NodeName, Node]) -> Change[NodeName, Node]:
        """Clear ``keeps_pod_addresses`` of all rows while this node's row lacks it.

        The other nodes then masquerade their pods towards this one, and both ends must agree.
        """
        upserts, own = change.upserts, change.upserts.get(self.registration.node)
        if own and own.keeps_pod_addresses == self._is_unflagged:
            self._is_unflagged = not own.keeps_pod_addresses
            self._unflagged.set()
            rows = self.tables.nodes.rows(ONE_SHARD).items()
            upserts = {name: row for name, row in rows if row.keeps_pod_addresses and name not in change.removes}
            upserts |= change.upserts
        if self._is_unflagged:
            upserts = {name: replace(row, keeps_pod_addresses=False) for name, row in upserts.items()}
        return replace(change, upserts=upserts)

    async def _renew_registration(self) -> None:
        """Register until an ipam replica has stored ``keeps_pod_addresses``."""
        while True:
            await self._unflagged.wait()
            await asyncio.sleep(RENEW_SECONDS)
            if self._is_unflagged:
                self.registration.renew()
                self._unflagged.set()

    def _check_own_row(self, change: Change[NodeName, Node]) -> None:
        """Register again if the node's row was removed or lost a block, or if etcd was restored."""
        own = self.registration.node
        row = change.upserts.get(own)
        if row is not None:
            self.registration.record_draining(draining=row.draining, sequence=change.sequence)
            self.registration.record_blocks(row.pod_cidrs, change.sequence)
        is_as_it_was = own not in change.removes and (row is None or set(self.pool.blocks) <= set(row.pod_cidrs))
        if not is_as_it_was or not self.registration.matches_etcd_history(change.sequence):
            self.registration.reregister()

    def table_statuses(self) -> tuple[TableStatus, ...]:
        """Return the sync status of each table."""
        tables = self.tables.by_name()
        if self.clusters.rows(ONE_SHARD):
            tables |= {CLUSTERS.name: self.clusters, REMOTE_NODES.name: self.remote_nodes}
        return tuple(_table_status(name, table) for name, table in tables.items())

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the state of the registration."""
        registration = self.registration
        yield LoopStatus(LoopName.REGISTRATION, 1, int(not registration.is_registered), 0, registration.last_error)

    def errors(self) -> Iterable[str]:
        """Return the problems with the NATS connection and the registration."""
        registration = self.registration
        return self.bus.problem, registration.last_error, registration.disk_error

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the metrics of the bus, the tables and free pod addresses."""
        metrics.count("bus", self.bus.counters)
        for name, table in self.tables.by_name().items():
            metrics.count("table", table.counters, table=name)
        metrics.gauge("pod_addresses_free", "IPv4 addresses left for pods", lambda: self.pool.free(4))
        metrics.gauge("pod_addresses_ipv6_free", "IPv6 addresses left for pods", lambda: self.pool.free(6))


def _table_status(name: str, table: Any) -> TableStatus:
    shards = list(table.shards)
    return TableStatus(
        name=name,
        complete=table.complete,
        shards=len(shards),
        rows=sum(len(table.rows(shard)) for shard in shards),
        sequence=max((table.sequence(shard) for shard in shards), default=0),
        resyncs=table.counters.requests,
    )


class EnvoyPresence:
    """Looks for a program by its path, or by its name in PATH.

    Envoy can therefore be installed without restarting the agent.
    """

    def __init__(self, program: str) -> None:
        self._name, self._program = program, EnvoyProgram()
        self._problem = self._program.check_now(program)
        self.is_installed = not self._problem

    def warnings(self) -> list[str]:
        """Return why an installed Envoy is unusable. A missing one is no problem by itself."""
        return [f"HTTP and TLS rules cannot be used: {self._problem}"] if self._problem and self._program.exists else []

    async def run(self, registration: Registration) -> None:
        """Report changes until cancelled."""
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            self._problem = await self._program.check(self._name)
            before, self.is_installed = self.is_installed, not self._problem
            if self.is_installed != before:
                registration.report_envoy(has_envoy=self.is_installed)


# Maintains cilia_gateways, the BPF map of the pods' gateway addresses. The BPF programs answer ARP
# and NDP for these addresses.


class GatewayMap:
    """The map cilia_gateways, which holds the pods' gateway for each address family.

    ``read`` has its own file descriptor, so it may run outside the writer's thread, but only in one
    thread at a time.
    """

    def __init__(self, objects: LoadedObject) -> None:
        self._map, self._read_map = objects.map(maps.GATEWAYS), objects.map(maps.GATEWAYS)
        self._entries: dict[GatewayFamily, int] = {}
        self._writes = 0

    def close(self) -> None:
        """Close the map's file descriptors."""
        self._map.close()
        self._read_map.close()

    def write(self, gateways: Iterable[int]) -> None:
        """Set the gateways for which the programs answer ARP and NDP, at most one per family."""
        for gateway in gateways:
            family = GatewayFamily.IPV4 if is_ipv4(gateway) else GatewayFamily.IPV6
            self._map.update(family, pack_ip(gateway))
            self._entries[family] = gateway
        self._writes += 1

    def read(self) -> dict[GatewayFamily, int]:
        """Return the gateways in the kernel, for the families that the agent has written."""
        found = ((family, self._read_map.lookup(family)) for family in tuple(self._entries))
        return {family: unpack_ip(value) for family, value in found if value is not None}

    async def check_drift(self, in_thread: Callable[..., Awaitable[Any]]) -> list[Drift]:
        """Check and repair the map once, and return the differences."""
        found = await read_between_writes(lambda: in_thread(self.read), lambda: self._writes)
        wrong = {} if found is None else differences(found, self._entries)
        if wrong:
            self.write([written for _, written in wrong.values() if written is not None])
        described = (
            f"gateway was {ip_text(present or 0)}, not {ip_text(written or 0)}" for present, written in wrong.values()
        )
        return [Drift("gateways", tuple(described))]

"""Load balancer subsystem: subscribes to all Services and backends, and programs the BPF maps.

The agent becomes ready without this data, so a node can start while the loadbalancer component is
down. The agent acknowledges a change only on request, so that frequent backend changes cause no
extra messages.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address
from itertools import islice
from typing import Any, Final, Self

from cilia.abi import maps
from cilia.abi.enums import IpcacheFlag
from cilia.abi.structs import FrontendKey, IpcacheKey
from cilia.bus.rpc.calls import Calls
from cilia.contracts import loadbalancer
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.identities import is_remote_node
from cilia.contracts.ids import Identity
from cilia.contracts.loadbalancer import AwaitServices, NodePath, ServicesInForce, ServiceTraced, TraceService
from cilia.contracts.messages import ProblemCode
from cilia.contracts.services import BACKENDS, SERVICES, SHARDS, ZONE_LABEL, shard_of
from cilia.contracts.tables import ONE_SHARD
from cilia.kernel.datapath.rcu import synchronize_rcu
from cilia.runtime.concurrency.notify import AsyncSignal, finishes_within
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Refused
from cilia.runtime.process.lifecycle import Loop
from cilia.table.shard import Change
from cilia.table.stream import TableStream
from services.agent.base.address import HOST_BITS, parse_packed
from services.agent.base.config import Config, NativeFallback, RoutingMode
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import MapEntryCounters, Subsystem
from services.agent.core.balancer.change_check import ChangeCheck
from services.agent.core.balancer.directory import ServiceDirectory, ServiceView
from services.agent.core.balancer.drift import ServiceDrift
from services.agent.core.balancer.eligibility import Place
from services.agent.core.balancer.entries import LAYOUTS
from services.agent.core.balancer.maps import ServiceMaps
from services.agent.core.balancer.reconciler import ServiceReconciler
from services.agent.core.balancer.tracer import FrontendLookup, Tracer
from services.agent.core.node.subsystem import NodeSubsystem

MAX_WAIT_SECONDS: Final = 10.0
SWEEP_SECONDS: Final = 1.0
"""Interval between sweeps of retired backend sets."""
PRESSURE_SWEEP_SECONDS: Final = 0.1
"""Sweep interval while updates may need the space of the retired sets."""


class BalancerSubsystem(Subsystem):
    """Keeps the maps of bpf/maps/service.h in line with the cluster's Services.

    Args:
        count_endpoints: Returns the number of this node's pods.
    """

    def __init__(
        self, config: Config, kernel: Kernel, node: NodeSubsystem, count_endpoints: Callable[[], int], maps: ServiceMaps
    ) -> None:
        labels = dict(label.partition("=")[::2] for label in config.labels)
        here = Place(config.node, labels.get(ZONE_LABEL, ""), config.balancer.external_cluster_ips)
        self._kernel, self._nodes, self._count_endpoints = kernel, node.tables.nodes, count_endpoints
        self._services = TableStream(node.bus, SERVICES, SHARDS)
        self._backends = TableStream(node.bus, BACKENDS, SHARDS)
        self.directory = ServiceDirectory()
        self.before_acknowledgement = AsyncSignal[[]]()
        """Hooks of other subsystems that are awaited after a write, before it is acknowledged."""
        self.checking_change = AsyncSignal[ChangeCheck]()
        """Other subsystems add their findings here, once the maps have a change."""
        self._pod_pools = node.tables.pools
        self.maps = self.own(maps)
        self.reconciler = ServiceReconciler(self.directory, self.maps, here, self.wait_tables)
        self._feeds: Mapping[TableStream[Any, Any], Callable[..., None]] = {
            self._services: self.reconciler.intake.put_services,
            self._backends: self.reconciler.intake.put_backends,
        }
        self._frontends = self.own(FrontendLookup(kernel.objects, self._is_node_address))
        self.node_paths = self.own(NodePaths(config, kernel))
        self._tracer = Tracer(kernel.objects, self._frontends, self.reconciler.names, self.directory.views, here)
        kernel.drift_checks.add("services", ServiceDrift(self.maps, self.reconciler).check_drift)

    @classmethod
    async def open(
        cls, config: Config, kernel: Kernel, node: NodeSubsystem, count_endpoints: Callable[[], int]
    ) -> Self:
        """Adopt the previous agent's entries without blocking the event loop."""
        maps = ServiceMaps(kernel.objects, adopts=False)
        await run_sliced(maps.adopt())
        return cls(config, kernel, node, count_endpoints, maps)

    @property
    def place(self) -> Place:
        """The name and zone of this node."""
        return self._tracer.here

    def sequence_of(self, service: str) -> int:
        """Return a revision that is no older than the view of a Service."""
        return max(table.sequence(shard_of(service)) for table in self._feeds)

    def set_zone(self, zone: str) -> None:
        """Set the node's zone, which affects the selection of backends."""
        self._tracer = replace(self._tracer, here=self._tracer.here._replace(zone=zone))
        self.reconciler.set_location(self._tracer.here)

    def set_local_service(self, name: str, view: ServiceView | None) -> None:
        """Program a node-local Service. None removes it."""
        self.directory.set_local_service(name, view)
        self.reconciler.wake()

    def service_at(self, address: bytes, port: int, protocol: int) -> str:
        """Return the name of the Service with this frontend, or an empty string if there is
        none.
        """
        found = self._frontends.match(FrontendKey(address, port, protocol, is_external=False))
        return self.reconciler.names.get(found[1].service, "") if found else ""

    def loops(self) -> dict[str, Loop]:
        """Return the loops that receive the tables and write the maps."""
        return {
            "table services": self._services.run,
            "table backends": self._backends.run,
            "feed services": partial(self._watch, self._services),
            "feed backends": partial(self._watch, self._backends),
            "services": self.reconciler.run,
            "services prune": self.reconciler.prune,
            "services sweep": self._sweep,
        }

    def calls(self) -> Calls:
        """Return the handlers that wait for a revision and trace a flow."""
        return {
            **loadbalancer.AGENT_SERVICES_AWAIT.handled_by(self._await_services),
            **loadbalancer.AGENT_SERVICES_TRACE.handled_by(self._trace),
        }

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the state of the maps."""
        each = self.reconciler
        pending = len(each.unrealised()) or int(each.intake.is_busy)
        yield LoopStatus(LoopName.SERVICES, each.services, pending, each.failures, each.last_error)

    def errors(self) -> Iterable[str]:
        """Return the reasons why Services are not programmed."""
        yield self.reconciler.last_error
        for name, reason in islice(self.reconciler.unreadable.items(), 1):
            yield f"failed to program Service {name}: {reason}"

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauge of programmed Services."""
        metrics.gauge("services_in_force", "Services programmed into this node's BPF maps", lambda: self.maps.services)

    def map_entries(self) -> MapEntryCounters:
        """Return the number of entries in each Service map."""
        return {layout.name: partial(self._count_entries, part) for part, layout in enumerate(LAYOUTS)}

    async def _trace(self, flow: TraceService) -> ServiceTraced:
        try:
            return await self._tracer.trace(flow)
        except Refused as refused:
            if not flow.wants_path or refused.problem.code is not ProblemCode.NOT_FOUND:
                raise
            return ServiceTraced("", "", (), refused.problem.message, self.node_paths.find(parse_packed(flow.address)))

    def _count_entries(self, part: int) -> int:
        return self.maps.counts[part]

    def _is_node_address(self, address: str) -> bool:
        nodes = self._nodes.rows(ONE_SHARD).values()
        return any(address in (node.ipv4, node.ipv6, *node.addresses) for node in nodes)

    async def _watch(self, table: TableStream[Any, Any]) -> None:
        async for changes in table.changes():
            self._apply_changes(table, changes)

    def _apply_changes(self, table: TableStream[Any, Any], changes: Iterable[Change[Any, Any]]) -> None:
        for change in changes:
            self._feeds[table](change, table.decode)
        self.reconciler.wake()

    async def wait_tables(self) -> None:
        """Wait until the directory has received all rows of both tables."""
        for table in self._feeds:
            await table.wait_complete()
            self._apply_changes(table, table.take_changes())
        await self.reconciler.written.wait_until(lambda: not self.reconciler.intake.is_busy)

    async def _sweep(self) -> None:
        while True:
            await self.reconciler.written.wait_until(lambda: self.maps.has_retired)
            delay = PRESSURE_SWEEP_SECONDS if self.maps.is_over_half_full else SWEEP_SECONDS
            await self.maps.sweep(lambda: self._kernel.readers.run(synchronize_rcu))
            await asyncio.sleep(delay)

    async def _await_services(self, wanted: AwaitServices) -> ServicesInForce:
        check = ChangeCheck(wanted.scope, self.directory) if wanted.scope else None
        if not await finishes_within(
            min(wanted.timeout_seconds, MAX_WAIT_SECONDS), self._wait_programmed(wanted, check)
        ):
            return ServicesInForce(complete=False, obstacle=self._describe_unprogrammed(check) if check else "")
        if check:
            known = {pool.binding.name for pool in self._pod_pools.rows(ONE_SHARD).values() if pool.binding}
            check.obstacles += (
                f"the agent lacks pod pool {each}" for each in check.scope.pod_pools if each not in known
            )
            await self.checking_change.emit(check)
            if check.obstacles:
                return ServicesInForce(complete=False, obstacle=check.obstacles[0])
        announcements = check.announcements if check else {}
        return ServicesInForce(True, self.reconciler.realised_ns, self._count_endpoints(), "", announcements)

    def _describe_unprogrammed(self, check: ChangeCheck) -> str:
        name = min(filter(check.concerns, self.reconciler.unrealised()), default="")
        reason = self.reconciler.unreadable.get(name) or self.reconciler.last_error or "its update is incomplete"
        return name and f"Service {name} is not programmed: {reason}"

    async def _wait_programmed(self, wanted: AwaitServices, check: ChangeCheck | None) -> None:
        for table, sequences in zip(self._feeds, (wanted.services, wanted.backends), strict=True):
            for shard, sequence in sequences.items():
                await table.wait_sequence(shard, sequence)
        await self.wait_tables()
        if check:
            has_deletions = any(name not in self.directory.views for name in check.scope.names)
            await self.reconciler.wait_services(check.concerns, has_deletions=has_deletions)
        else:
            await self.reconciler.wait_realised({*wanted.services, *wanted.backends})
        await self.before_acknowledgement.emit()


class NodePaths:
    """Follows bpf/lib/policy/pod_to_node.h and ``is_non_masquerade()``. Addresses are packed."""

    def __init__(self, config: Config, kernel: Kernel) -> None:
        self._config, self._kernel = config, kernel
        self._ipcache = kernel.objects.map(maps.IPCACHE)

    def close(self) -> None:
        """Close the map."""
        self._ipcache.close()

    def is_other_node(self, address: bytes) -> bool:
        """Return True if another node has an address."""
        entry = self._ipcache.lookup(IpcacheKey(HOST_BITS, address))
        return entry is not None and is_remote_node(Identity(entry.identity))

    def find(self, address: bytes) -> NodePath:
        """Return how a pod's new connection reaches an address of another node."""
        key = IpcacheKey(HOST_BITS, address)
        entry = self._ipcache.lookup(key)
        if self._config.host_firewall or (entry and entry.flags & IpcacheFlag.KEEPS_PODS):
            return NodePath.ROUTED
        if not self._is_behind_tunnel(entry.tunnel if entry else 0):
            return NodePath.ROUTED
        with self._kernel.objects.map(maps.NON_MASQUERADE) as excluded:
            is_masqueraded = self._config.masquerade and excluded.lookup(key) is None
        if is_masqueraded:
            return NodePath.MASQUERADED
        return NodePath.ROUTED if self._kernel.devices.encryption.encrypts else NodePath.REFUSED

    def _is_behind_tunnel(self, node: int) -> bool:
        if self._config.routing is not RoutingMode.NATIVE:
            return True
        devices = self._kernel.devices
        link = devices.subnets.get(4) if self._config.native_fallback is NativeFallback.TUNNEL else None
        return bool(node) and (devices.encryption.encrypts or (link is not None and IPv4Address(node) not in link))

"""The mesh, ipcache and route subsystems, over a fake bus and a fake kernel."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, cast

from cilia.abi import maps
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES, Cluster
from cilia.contracts.tables import ADDRESSES, ONE_SHARD, Node, PolicyEntry, PrefixRow, SubjectKey
from cilia.runtime.concurrency.notify import Signal
from cilia.table.publisher import TablePublisher
from cilia.table.subscriber import TableSubscriber
from services.agent.base.address import Prefix, ip_to_int, parse_packed, prefix
from services.agent.base.config import Config, RoutingMode
from services.agent.base.datapath.drift.subsystem import DriftChecks
from services.agent.core.balancer.directory import ServiceDirectory
from services.agent.core.flows.reader import FlowSignal
from services.agent.core.ipcache.desired import Ipcache
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.peers import PeerAddresses
from services.agent.core.ipcache.reconciler import EnforcedPolicy, IpcacheReconciler, IpcacheSources
from services.agent.core.routes.desired import NativeMode, Routes, VxlanMode
from services.agent.core.routes.reconciler import RouteReconciler
from services.agent.features.mesh.subsystem import MeshSubsystem
from tests.fakes.bus import Broker
from tests.fakes.clock import now
from tests.unit.agent.core.ipcache.table import FakeIpcacheMap
from tests.unit.agent.core.routes.test_reconciler import KernelRoutes
from tests.unit.agent.features.mesh.rows import A2, ME, OURS, named
from tests.unit.agent.loops import running
from tests.unit.agent.maps import FakeObjects
from tests.unit.agent.tables import MirroredTable

VXLAN, DEAD_END = 7, 3
SOURCES = {4: "10.1.1.1", 6: "fd00:1::1"}


async def a_while() -> None:
    """Let beacons, retries and pruning happen, in fake time."""
    await asyncio.sleep(12)


@dataclass
class Machine:
    """Bus and kernel, which outlive an agent."""

    routing: RoutingMode = RoutingMode.OVERLAY
    broker: Broker = field(default_factory=Broker)
    objects: FakeObjects = field(default_factory=FakeObjects)
    ipcache: FakeIpcacheMap = field(default_factory=FakeIpcacheMap)
    routes: KernelRoutes = field(default_factory=KernelRoutes)
    flows: list[str] = field(default_factory=list)
    """Addresses that pods have flows with."""
    sockets: list[str] = field(default_factory=list)
    """Addresses that its own sockets are connected to."""
    policy: float = math.inf
    """Revision of the policy in force."""

    async def wait_reached(self, revision: int) -> None:
        while self.policy < revision:  # noqa: ASYNC110
            await asyncio.sleep(1)

    async def ends(self) -> set[int]:
        return set(map(ip_to_int, self.flows))

    async def socket_peers(self) -> set[bytes]:
        return set(map(parse_packed, self.sockets))

    def at(self, cidr: str) -> Location | None:
        """Return the entry of exactly this prefix."""
        return self.ipcache.kernel.get(prefix(cidr))

    @property
    def word(self) -> int:
        return self.objects.loaded.array(maps.NUMBERING).load_u32(0)

    def requests(self) -> list[str]:
        """Return the snapshots that were asked for."""
        return [subject for subject in self.broker.subjects_sent() if subject.startswith("snapshot.")]


class MeshService:
    """Publisher of the two tables."""

    def __init__(self, broker: Broker, remotes: tuple[Cluster, ...], nodes: tuple[Node, ...]) -> None:
        self.clusters = TablePublisher(broker.bus(), CLUSTERS, clock=now)
        self.nodes = TablePublisher(broker.bus(), REMOTE_NODES, clock=now)
        self.clusters.reset({row.name: row for row in (OURS, *remotes)}, 5, 1)
        self.nodes.reset(named(*nodes), 5, 1)
        self.clusters.lead()
        self.nodes.lead()


@asynccontextmanager
async def mesh_service(machine: Machine, remotes: tuple[Cluster, ...], *nodes: Node) -> AsyncIterator[MeshService]:
    service = MeshService(machine.broker, remotes, nodes)
    loops: list[Any] = [*service.clusters.loops().values(), *service.nodes.loops().values()]
    async with running(*loops):
        yield service


async def _at_once(function: Callable[..., Any], *arguments: Any) -> Any:
    return function(*arguments)


class Agent:
    """The subsystems, joined as the agent joins them."""

    def __init__(self, machine: Machine, mesh_nodes: int) -> None:
        bus, tunnels = machine.broker.bus(), machine.routing is RoutingMode.OVERLAY
        self.nodes, self.prefixes = MirroredTable[NodeName, Node](), MirroredTable[str, PrefixRow]()
        self.resolved = MirroredTable[SubjectKey, PolicyEntry]()
        self.ipcache = IpcacheReconciler(
            Ipcache(ME.name, ME.ipv4, tunnels=tunnels),
            machine.ipcache,
            IpcacheSources(self.nodes.subscriber, self.prefixes.subscriber),
            EnforcedPolicy(machine.wait_reached, lambda _: None),
            now,
        )
        sources: dict[int, str] = {}
        routes = Routes(ME.name, VxlanMode(VXLAN, sources) if tunnels else NativeMode(SOURCES, DEAD_END))
        self.routes = RouteReconciler(
            routes, sources, machine.routes, machine.routes.read(), _at_once, nodes_complete=self.nodes.wait_complete
        )
        self.peers = PeerAddresses(TableSubscriber(bus, ADDRESSES), self.ipcache, lambda: None)
        self.nodes_changed, self.drift_checks = Signal[...](), DriftChecks()
        self.nodes_changed.subscribe(self.ipcache.feed_nodes)
        self.nodes_changed.subscribe(self.routes.feed)
        self.services, self.sinks, self.renewals = ServiceDirectory(), FlowSignal(), list[None]()
        node = SimpleNamespace(
            clusters=TableSubscriber(bus, CLUSTERS, [ONE_SHARD], is_optional=True, clock=now),
            remote_nodes=TableSubscriber(bus, REMOTE_NODES, is_optional=True, clock=now),
            tables=SimpleNamespace(nodes=self.nodes, resolved=self.resolved, prefixes=self.prefixes),
            nodes_changed=self.nodes_changed,
        )
        revisions = SimpleNamespace(invalidate_all_flows=lambda: self.renewals.append(None))
        self.subsystem = MeshSubsystem(
            Config(node=ME.name, ipv4=ME.ipv4, routing=machine.routing, mesh_nodes=mesh_nodes),
            cast(
                Any,
                SimpleNamespace(
                    objects=machine.objects.loaded, drift_checks=self.drift_checks, socket_peers=machine.socket_peers
                ),
            ),
            cast(Any, node),
            cast(Any, SimpleNamespace(reconciler=self.ipcache, peers=self.peers, revisions=revisions)),
            cast(Any, SimpleNamespace(reconciler=self.routes)),
            conntrack=cast(Any, SimpleNamespace(flow_addresses=machine.ends)),
            services=self.services,
            sinks=self.sinks,
        )

    def feed(self, upserts: Mapping[NodeName, Node]) -> None:
        """Have rows of our own nodes arrive."""
        self.nodes.commit(upserts)
        self.nodes_changed.emit(upserts, ())


@asynccontextmanager
async def agent(machine: Machine, nodes: tuple[Node, ...] = (ME, A2), mesh_nodes: int = 2048) -> AsyncIterator[Agent]:
    """Start an agent over what the kernel has, and let it settle."""
    machine.ipcache = FakeIpcacheMap(machine.ipcache.kernel)
    machine.routes.written.clear()
    made = Agent(machine, mesh_nodes)
    loops: list[Any] = [made.ipcache.run, made.ipcache.prune, made.routes.run, made.routes.prune]
    async with running(*loops, *made.subsystem.loops().values()):
        made.prefixes.commit()
        made.feed(named(*nodes))
        made.routes.register(SOURCES)
        await a_while()
        yield made


def written(machine: Machine) -> set[Prefix]:
    """Return the entries that the present agent wrote or removed."""
    return {each for batch in machine.ipcache.written for each in batch}

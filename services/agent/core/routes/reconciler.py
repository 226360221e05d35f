"""Keeps the kernel's routes to remote pods in sync with the cluster's list of nodes.

After an agent restart, stale routes are deleted only once the node is registered and the full list
has arrived. The routes are also reread periodically, because the kernel deletes them without
notification when a link goes down.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Final, Protocol

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from services.agent.base.config import Config, NativeFallback, RoutingMode
from services.agent.base.datapath.drift.reconciled import ReconciledDrift
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.netlink.worker import Worker
from services.agent.base.reconcile.plan import Plan
from services.agent.base.reconcile.reconciler import Reconciler, Target
from services.agent.core.routes.desired import (
    FallbackRouting,
    NativeMode,
    Network,
    RemotePrefix,
    Route,
    Routes,
    VxlanMode,
)
from services.agent.core.routes.table import RouteTable, matches_desired, removes_desired

BATCH_SIZE: Final = 512


class Table(Target[Network, Route], Protocol):
    """Kernel table of routes, such as :class:`~services.agent.core.routes.table.RouteTable`."""

    def read(self) -> dict[Network, Route]:
        """Return the routes that have Cilia's protocol number."""
        ...


class RouteReconciler(Reconciler[Network, Route]):
    """Keeps the kernel's routes in sync with the desired routes.

    The supervisor runs ``run`` and ``prune``. Pass changes of the nodes table to ``feed``.

    Args:
        sources: Source addresses for host traffic by IP version, shared with ``routes``.
        applied: Routes that the table holds at the start.
        in_thread: Runs a method of the table in its worker thread.
        own: The node's own addresses by IP version.
    """

    def __init__(
        self,
        routes: Routes,
        sources: dict[int, str],
        table: Table,
        applied: dict[Network, Route],
        in_thread: Callable[..., Awaitable[Any]],
        *,
        nodes_complete: Callable[[], Awaitable[None]],
        own: Mapping[int, str] | None = None,
    ) -> None:
        plan = Plan(routes.desired, applied, matches=matches_desired)
        super().__init__(
            "route",
            plan,
            table,
            routes.take_changes,
            batch=BATCH_SIZE,
            wait_complete=self._wait_complete_routes,
            describe="to {}".format,
            in_thread=in_thread,
        )
        self._nodes_complete = nodes_complete
        self._routes = routes
        self._sources, self._own = sources, own or {}
        self._registered = asyncio.Event()
        self.drift = ReconciledDrift(
            "routes", self, table.read, in_thread, describe="the route to {}".format, state=_format_route
        )

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of the nodes table."""
        self._routes.feed(upserts, removes)
        self.wake()

    def count_remote(self) -> int:
        """Return the number of desired routes to other nodes' pods."""
        return self._routes.count_remote()

    def is_unwanted(self, notification: bytes) -> bool:
        """Return True if a deletion or replacement leaves the desired routes intact."""
        return not removes_desired(notification, self._routes.desired)

    def set_remote_prefixes(self, changes: Mapping[Network, RemotePrefix | None]) -> None:
        """Apply changes to remote clusters' networks and blocks."""
        self._routes.set_remote_prefixes(changes)
        self.wake()

    def preserve(self, networks: Iterable[Network]) -> None:
        """Preserve a previous agent's routes to these networks until :meth:`stop_preserving`."""
        applied = self.plan.applied
        self._routes.preserve({network: applied[network] for network in networks if network in applied})

    async def stop_preserving(self) -> None:
        """Stop preserving old routes, once the node is registered and can replace them."""
        await self._registered.wait()
        self._routes.preserve({})
        self.wake()

    def register(self, sources: Mapping[int, str]) -> None:
        """Note that the node is registered, and the source addresses of its own packets to pods."""
        if not sources.items() <= self._sources.items():
            self._sources.update(sources)
            self._routes.renew()
        self._registered.set()
        self.wake()

    def set_encrypted(self, vxlan: int) -> None:
        """Route all remote blocks into this VXLAN device; 0: follow the routing mode again."""
        way = VxlanMode(vxlan, self._sources, self._own) if vxlan else None
        if way != self._routes.encrypted_way:
            self._routes.encrypted_way = way
            self.renew()

    def renew(self) -> None:
        """Compute all routes again, after a change of the node's subnets."""
        self._routes.renew()
        self.wake()

    async def _wait_complete_routes(self) -> None:
        await self._registered.wait()  # until then, routes that need a source are not desired
        await self._nodes_complete()


@asynccontextmanager
async def open_routes(
    config: Config, devices: Callable[[], NodeDevices], worker: Worker, *, nodes_complete: Callable[[], Awaitable[None]]
) -> AsyncIterator[RouteReconciler]:
    """Open the node's routes, in the worker's thread and network namespace; they stay afterwards.

    Args:
        devices: Returns the node's current devices.
    """
    sources: dict[int, str] = {}
    table = await worker.run(RouteTable)
    try:
        table.known = applied = await worker.run(table.read)
        routes = routes_for(config, devices, sources)
        own = _own_addresses(config)
        yield RouteReconciler(routes, sources, table, applied, worker.run, nodes_complete=nodes_complete, own=own)
    finally:
        await worker.run(table.close)


def _own_addresses(config: Config) -> dict[int, str]:
    return {4: config.ipv4, 6: config.ipv6}


def routes_for(config: Config, devices: Callable[[], NodeDevices], gateways: dict[int, str]) -> Routes:
    """Return the desired routes of the configured routing mode, without any node yet."""
    own = _own_addresses(config)
    direct, tunnel = NativeMode(own, devices().net), VxlanMode(devices().vxlan, gateways, own)
    if config.native_fallback is NativeFallback.ROUTES:
        return Routes(config.node, FallbackRouting(direct, lambda: devices().subnets), devices().net)
    if config.native_fallback is NativeFallback.TUNNEL:
        return Routes(config.node, FallbackRouting(direct, lambda: devices().subnets, tunnel), devices().net)
    if config.routing is RoutingMode.NATIVE:
        return Routes(config.node, direct, devices().net)
    return Routes(config.node, tunnel)


def _format_route(route: Route) -> str:
    """Return a route as iproute2 writes it."""
    parts = {"via": route.gateway, "dev": route.device, "src": route.source}
    return " ".join(f"{word} {value}" for word, value in parts.items() if value)

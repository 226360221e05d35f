"""Route subsystem: maintains the kernel's routes to pods on other nodes."""

import asyncio
import errno
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import AsyncExitStack
from typing import Final, Self

from cilia.contracts.agent import LoopName, LoopStatus
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config, RoutingMode
from services.agent.base.datapath.drift.loop import DECODED_PER_CHECK, DriftCheck
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.netlink.notifications import Monitor, Subject
from services.agent.base.subsystem import Subsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.routes.desired import Network
from services.agent.core.routes.reconciler import RouteReconciler, open_routes
from services.agent.core.routes.table import ROUTE_REMOVALS

DEBOUNCE_SECONDS: Final = 0.1
"""Delay after a route is deleted, so that one check covers further deletions."""
_OFF_LINK: Final = (os.strerror(errno.ENETUNREACH), os.strerror(errno.EHOSTUNREACH))
"""The kernel's refusals of an IPv4 and an IPv6 gateway that is on no link."""


def _sources(config: Config, gateway4: str, gateway6: str) -> dict[int, str]:
    """Return the source addresses of overlay routes to nodes without ``keeps_pod_addresses``.

    Under the host firewall, their pods use the tunnel too (:class:`~.desired.VxlanMode`).
    """
    if not config.host_firewall:
        return {4: gateway4, 6: gateway6}
    return {4: gateway4 and config.ipv4, 6: gateway6 and (config.ipv6 or gateway6)}


class RouteSubsystem(Subsystem):
    """Routes of the node to other nodes' pods."""

    def __init__(self, reconciler: RouteReconciler, notifications: Monitor) -> None:
        self.reconciler = reconciler
        self._notifications = self.own(notifications)
        self._gone = Wakeup()
        self._subnets: Mapping[int, Network] | None = None

    @classmethod
    async def open(
        cls, config: Config, kernel: Kernel, node: NodeSubsystem, stack: AsyncExitStack, renew_flows: Callable[[], None]
    ) -> Self:
        """Open the table in the thread that writes it.

        Args:
            stack: Closes it in the same thread.
            renew_flows: Makes the data plane evaluate all flows again.
        """
        routes = open_routes(
            config, lambda: kernel.devices, kernel.links, nodes_complete=node.tables.node_feed.wait_complete
        )
        reconciler = await stack.enter_async_context(routes)
        subsystem = cls(reconciler, kernel.monitor(Subject.ROUTES, ROUTE_REMOVALS, reconciler.is_unwanted))
        # The kernel sends no notice for the IPv4 routes of a device that goes down.
        kernel.host.updated.subscribe(subsystem._gone.set)
        if config.routing is RoutingMode.NATIVE and (config.has_tunnel or kernel.devices.subnets):
            subsystem._on_subnets_change(kernel, renew_flows)
            kernel.host.updated.subscribe(lambda: subsystem._on_subnets_change(kernel, renew_flows))
        node.nodes_changed.subscribe(reconciler.feed)
        node.registered.subscribe(lambda gateways: reconciler.register(_sources(config, gateways.ipv4, gateways.ipv6)))
        checks: dict[str, DriftCheck] = {"routes": reconciler.drift.check_drift}
        kernel.drift_checks.add_loop("route", checks, subsystem.wait_for_change, config.routes_refresh_seconds)
        return subsystem

    def _on_subnets_change(self, kernel: Kernel, renew_flows: Callable[[], None]) -> None:
        """Choose the routes and the next hops of all flows again if the subnets have changed.

        The first call always does, because the previous agent may have had other settings.
        """
        if kernel.devices.subnets != self._subnets:
            self._subnets = kernel.devices.subnets
            self.reconciler.renew()
            renew_flows()

    async def wait_for_change(self, seconds: float) -> None:
        """Wait for ``seconds``, or until routes are deleted, as by a restart of systemd-networkd.

        The interval grows with the number of routes, because a check reads all of them. After a
        restart, they are in the kernel before they are desired.
        """
        routes = max(self.reconciler.desired, len(self.reconciler.plan.applied))
        if await self._gone.wait(seconds * max(1, routes / DECODED_PER_CHECK)):
            await asyncio.sleep(DEBOUNCE_SECONDS)

    def loops(self) -> dict[str, Loop]:
        """Return the loops that write routes, prune them, and watch for deletions."""
        return {
            "routes": self.reconciler.run,
            "routes prune": self.reconciler.prune,
            "route notices": lambda: self._notifications.watch(self._gone.set),
        }

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the state of the routes."""
        routes = self.reconciler
        yield LoopStatus(LoopName.ROUTES, routes.count_remote(), routes.pending, routes.failures, routes.last_error)

    def errors(self) -> Iterable[str]:
        """Return why routes are missing."""
        error = self.reconciler.last_error
        if error.endswith(_OFF_LINK) and not self._subnets:
            error += " (if that node is behind a router, set native_fallback)"
        return (error,)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauges of desired and pending routes."""
        routes = self.reconciler
        metrics.gauge("routes", "routes to other nodes' pods", routes.count_remote)
        metrics.gauge("routes_pending", "routes to other nodes' pods not written yet", lambda: routes.pending)

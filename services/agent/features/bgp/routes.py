"""Writes the desired BGP prefixes to the kernel routing table from which BIRD advertises.

A prefix is advertised only after its Service is in the BPF maps. Routes from before an agent
restart stay until all Services are known, so that a restart withdraws nothing.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_network
from typing import Any, Final

from cilia.contracts.announcements import Export
from cilia.kernel.bird.config import Session
from cilia.runtime.concurrency.time_slice import TimeSlice
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.bgp.desired import DesiredRoutes, DrainState, PrefixAdvert, service_adverts
from services.agent.features.bgp.speaker import Speaker
from services.agent.features.bgp.table import Blackhole, loop_guard, parse_notification, read_routes, write_routes

log = logging.getLogger(__name__)

BATCH_SIZE: Final = 32
BATCH_DELAY_SECONDS: Final = 0.005
"""Delay between batches. A burst would overflow BIRD's netlink socket."""
_NETWORKS, _EGRESS = "", "egress"
"""Sources of the prefixes that belong to no Service."""


class RouteReconciler:
    """Keeps the kernel routes and the speaker's classes.

    Args:
        run: Runs a function in the worker thread.
        is_programmed: Returns True if the BPF maps have a Service as it is now.
    """

    def __init__(
        self,
        node: str,
        speaker: Speaker,
        run: Callable[..., Awaitable[Any]],
        is_programmed: Callable[[ServiceView], bool],
    ) -> None:
        self.applied: dict[str, tuple[Blackhole, ...]] = {}
        self.outdated: dict[str, ServiceView | None] = {}
        """Services whose routes must be recomputed."""
        self.has_pruned = False
        self._node, self._speaker, self._run, self._is_programmed = node, speaker, run, is_programmed
        self._desired = DesiredRoutes()
        self._pending: set[str] = set()
        self._removing: set[Blackhole] = set()

    async def read(self) -> None:
        """Read the kernel's routes, and schedule the repair of any that another program changed."""
        found: dict[str, tuple[Blackhole, ...]] = {}
        for route in sorted(await self._run(read_routes)):
            found[route.prefix] = (*found.get(route.prefix, ()), route)
        changed = (prefix for prefix in found | self.applied if found.get(prefix) != self.applied.get(prefix))
        self._pending.update(prefix for prefix in changed if self.has_pruned or prefix in self._desired.prefixes)
        if missing := len(self.applied.keys() - found.keys()):
            log.warning("another program deleted the routes of %d BGP prefixes; restoring them", missing)
        self.applied = found

    def is_unwanted(self, notification: bytes) -> bool:
        """Return True if a deleted route is another program's, or the agent itself deleted it."""
        route = parse_notification(notification)
        return route is None or route in self._removing or route not in self.applied.get(route.prefix, ())

    def find_receivers(self, address: str, lengths: Iterable[int]) -> set[str]:
        """Return the peer configs for which the kernel has a route to an address.

        Args:
            lengths: The prefix lengths of aggregates.
        """
        host, classes = ip_network(address), self._speaker.state.classes
        prefixes = (host, *(host.supernet(new_prefix=each) for each in lengths if each < host.prefixlen))
        routes = (route for prefix in prefixes for route in self.applied.get(str(prefix), ()))
        return {name for route in routes for name, _ in classes.get(route.metric, ())}

    def set_networks(self, wishes: Iterable[PrefixAdvert]) -> None:
        """Replace the pod networks and the addresses of interfaces."""
        self._pending |= self._desired.replace(_NETWORKS, wishes)

    def set_egress(self, wishes: Iterable[PrefixAdvert]) -> None:
        """Replace the floating egress addresses."""
        self._pending |= self._desired.replace(_EGRESS, wishes)

    async def recompute_routes(self, exports: Sequence[Export], drain: DrainState, *, is_complete: bool) -> None:
        """Recompute the routes of the outdated Services."""
        outdated, self.outdated, time_slice = self.outdated, {}, TimeSlice()
        for name, view in outdated.items():
            wishes: list[PrefixAdvert] = []
            with suppress(ValueError):  # the balancer reports rows that cannot be read
                wishes += service_adverts(exports, name, view, self._node, drain) if view else ()
            if view and wishes and not self._is_programmed(view):
                wishes = [wish for wish in wishes if wish.prefix in self.applied]
                self.outdated.setdefault(name, view)
            self._pending |= self._desired.replace(name, wishes)
            await time_slice.maybe_yield()
        if is_complete and not self.has_pruned:
            self._pending.update(self.applied)
            self.has_pruned = True

    async def write(self, sessions: Sequence[Session]) -> None:
        """Write the configuration if necessary, and then the routes.

        Raises:
            OSError, ValueError, CommandRefused: The next call tries again.
        """
        classes = {prefix: self._desired.export_class_of(prefix) for prefix in self._pending}
        needed = set(classes.values()) - {()}
        try:
            if not self._speaker.is_configured_with(sessions, needed):
                used = {route.metric for routes in self.applied.values() for route in routes}
                await self._speaker.configure(sessions, needed, used)
        finally:  # even with a full disk, routes are withdrawn and known classes are used
            metrics = {**self._speaker.metrics, (): None}
            await self._write_routes([(prefix, metrics[each]) for prefix, each in classes.items() if each in metrics])

    async def _write_routes(self, changes: list[tuple[str, int | None]]) -> None:
        """Give each prefix its metric. A prefix without one is removed last."""
        changes.sort(key=lambda change: change[1] is None)
        for first in range(0, len(changes), BATCH_SIZE):
            await asyncio.sleep(BATCH_DELAY_SECONDS if first else 0)
            batch = {prefix: self._routes_of(prefix, each) for prefix, each in changes[first : first + BATCH_SIZE]}
            new = {route for routes in batch.values() for route in routes}
            old = {route for prefix in batch for route in self.applied.get(prefix, ())}
            if new != old:
                self._removing = old - new
                await self._run(write_routes, new - old, old - new)
            for prefix, routes in batch.items():
                self.applied[prefix] = routes
                if not routes:
                    del self.applied[prefix]
            self._pending.difference_update(batch)

    def _routes_of(self, prefix: str, metric: int | None) -> tuple[Blackhole, ...]:
        guards = (loop_guard(prefix),) if self._desired.is_aggregate(prefix) else ()
        return () if metric is None else (Blackhole(prefix, metric), *guards)

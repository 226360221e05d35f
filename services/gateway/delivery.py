"""Sends changes to Envoy in an order that fails no request: make before break."""

import asyncio
import time
from collections.abc import Mapping, Set
from typing import Final

from cilia.envoy.xds.session import CLUSTER, ENDPOINTS, LISTENER, ROUTES, SECRET, Key, Resource
from cilia.runtime.concurrency.notify import finishes_within
from services.gateway.envoy import Envoy
from services.gateway.resources.hosts import misdirected_host, route_table

LINGER_SECONDS: Final = 15.0
"""Time for which an unused cluster stays. A request that has begun still has the old routes."""
STALL_SECONDS: Final = 60.0
POLL_SECONDS: Final = 0.01
_PREREQUISITES: Final = (SECRET, CLUSTER, ENDPOINTS)


class Rejected(Exception):
    """A change cannot be served."""


class Delivery:
    """Configures one Envoy process."""

    def __init__(self, envoy: Envoy) -> None:
        self._admin, self._ads = envoy.admin, envoy.ads
        self._unfinished: set[Key] = set()
        self._lingering: dict[Key, float] = {}  # oldest first

    async def deliver(self, resources: Mapping[Key, Resource], changed: Set[Key]) -> None:
        """Wait until Envoy serves the changed resources.

        Raises:
            Rejected: Envoy may have a part of the change. The next call sends the rest again.
        """
        self._unfinished |= changed
        if not await finishes_within(STALL_SECONDS, self._send(resources)):
            raise Rejected(f"Envoy did not load it within {STALL_SECONDS:.0f} s")
        self._unfinished = set()

    def prune(self) -> float | None:
        """Remove the resources that have lingered. Return the time until the next call is due."""
        now = time.monotonic()
        while self._lingering:
            key, due = next(iter(self._lingering.items()))
            if due > now:
                return due - now + 1  # gathers a second's removals
            del self._lingering[key]
            self._ads.offer({key: None})
        return None

    async def _send(self, resources: Mapping[Key, Resource]) -> None:
        await self._settle()
        changes: dict[Key, Resource | None] = {}
        for key in self._unfinished:
            self._lingering.pop(key, None)
            if key not in resources and key[0] != LISTENER:
                self._lingering[key] = time.monotonic() + LINGER_SECONDS
            elif key not in resources or resources[key] != self._ads.offered.get(key):
                changes[key] = resources.get(key)
        self._ads.offer({key: each for key, each in changes.items() if key[0] in _PREREQUISITES})
        # A cluster is warm once Envoy has asked for its endpoints, and has accepted them.
        await self._settle(resources.keys() & {(ENDPOINTS, name) for kind, name in changes if kind == CLUSTER})
        self._ads.offer({key: each for key, each in changes.items() if key[0] not in _PREREQUISITES})
        await self._settle()
        while any(kind == LISTENER for kind, _ in self._unfinished) and not await self._are_listeners_open():
            await asyncio.sleep(POLL_SECONDS)
            await self._settle()
        await self._settle()
        await self._close_tables({key for key in self._unfinished if key[0] == ROUTES and key not in resources})

    async def _close_tables(self, keys: Set[Key]) -> None:
        """Answer new requests with 421. A removed filter chain keeps its table while it drains."""
        self._ads.offer({key: Resource(route_table(key[1], [misdirected_host([""])]), "closed") for key in keys})
        await self._settle()

    async def _settle(self, expected: Set[Key] = frozenset()) -> None:
        ads = self._ads
        await ads.progressed.wait_until(lambda: ads.is_settled and (bool(ads.rejected) or expected <= ads.subscribed))
        if rejected := ads.rejected:
            ads.rejected = {}
            self._unfinished |= rejected.keys()
            raise Rejected(f"Envoy rejected it: {min(rejected.values()).strip()}")

    async def _are_listeners_open(self) -> bool:
        found = await self._admin.statistics("^listener_manager")
        is_started = bool(found.get("listener_manager.workers_started"))
        return is_started and not found.get("listener_manager.total_listeners_warming")

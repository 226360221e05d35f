"""The leader's loop that checks whether the nodes announce the addresses of Services.

The result is one etcd key, which is written when it changes, so that all replicas derive the same
conditions. The loop is idle while no address is to be announced.
"""

import asyncio
import logging
from collections.abc import Sequence, Set
from typing import Final

from msgspec.json import encode

from cilia.bus.rpc.fanout import Fanout
from cilia.bus.rpc.node_poll import collect_responses
from cilia.contracts.announcements import AGENT_ANNOUNCED, Announced, CheckAnnounced
from cilia.runtime.concurrency.notify import finishes_within
from services.loadbalancer.advertising.conditions import PENDING
from services.loadbalancer.advertising.derivation import AnnouncementTables
from services.loadbalancer.advertising.reports import AnnouncementReports
from services.loadbalancer.feature import Feature

log = logging.getLogger(__name__)

ROUND_SECONDS, PENDING_ROUND_SECONDS = 5.0, 1.0
RESPONSE_SECONDS: Final = 2.0
SECONDS_PER_REQUEST, SECONDS_PER_ADDRESS = 0.002, 0.000_01
"""Delay after a round. It limits the load while an address makes every round ask all nodes."""


class PoolChecks:
    """Keeps the key ``announced`` up to date."""

    def __init__(self, feature: Feature[AnnouncementTables]) -> None:
        self._feature, self._informer = feature, feature.informer
        self._delay_seconds = 0.0

    async def run(self) -> None:
        """Run rounds until cancelled."""
        informer, reports = self._informer, AnnouncementReports(self.ask)
        await informer.ready.wait()
        while True:
            await informer.progressed.wait_until(self._has_work)
            await informer.barrier.wait_for()
            async with informer.turn:
                tables = self._feature.tables
                pools = {pool: set[str]().union(*each.values()) for pool, each in tables.expected.groups.items()}
                nodes = tables.list_announcers()
            self._delay_seconds = 0.0
            found = await reports.check(pools, nodes, asyncio.get_running_loop().time())
            if found != tables.reported:
                await informer.store_records("which pools the nodes announce", {tables.reported_key: encode(found)})
            interval = PENDING_ROUND_SECONDS if PENDING in found.values() or not found else ROUND_SECONDS
            await self._wait_for_round(interval, pools.keys())

    async def _wait_for_round(self, seconds: float, checked: Set[str]) -> None:
        """End early if other pools are to be announced, so that no pool gets an outdated result."""
        informer = self._informer
        await asyncio.sleep(self._delay_seconds)
        changed = informer.progressed.wait_until(lambda: self._feature.tables.expected.groups.keys() != checked)
        await finishes_within(max(seconds - self._delay_seconds, 0), changed)

    def _has_work(self) -> bool:
        tables = self._feature.tables
        return bool(tables.expected.groups or tables.reported)

    async def ask(self, nodes: Sequence[str], addresses: Sequence[str]) -> dict[str, Announced | None]:
        """Ask agents which of some addresses they announce."""
        self._delay_seconds += len(nodes) * (SECONDS_PER_REQUEST + len(addresses) * SECONDS_PER_ADDRESS)
        fanout = Fanout(self._informer.bus, AGENT_ANNOUNCED, CheckAnnounced(tuple(addresses)))
        return {**dict.fromkeys(nodes), **await collect_responses(fanout, nodes, RESPONSE_SECONDS)}

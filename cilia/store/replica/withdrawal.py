"""Leaves the requests to the other replicas while this replica is cut off from etcd.

NATS would otherwise keep giving it its share, which it cannot answer. A leader's beacon proves that
another replica reaches etcd. If etcd is down there is no leader, so the replicas go on serving what
they have in memory.
"""

import asyncio
import logging
from math import inf
from typing import Any, Final

from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.runtime.concurrency.lease_timing import wait_for_tick
from cilia.store.replica.health_checks import HealthChecks
from cilia.table.beacons import IDLE_BEACON_SECONDS
from cilia.table.changelog import Changelog

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 0.5
LEADER_SECONDS: Final = 1.5 * IDLE_BEACON_SECONDS
"""Time after a beacon for which its sender is assumed to serve requests."""


async def withdraw_while_cut_off(bus: Bus, checks: HealthChecks, changelog: Changelog[Any, Any]) -> None:
    """Leave and rejoin the queue groups, until cancelled.

    Args:
        changelog: That of a table for which the component's leader always sends beacons.
    """
    clock, beacon_at = asyncio.get_running_loop().time, -inf

    def is_cut_off() -> bool:
        return checks.is_etcd_silent() and not changelog.leading

    async def deliver(_: Msg) -> None:
        nonlocal beacon_at
        beacon_at = clock()
        if not bus.is_withdrawn:
            log.warning("etcd responds only to other replicas; leaving the requests to them")
            bus.set_withdrawn(True)

    while True:
        if is_cut_off():
            async with bus.subscribed(bus.subjects.beacon(changelog.table), deliver):
                while is_cut_off():
                    if clock() - beacon_at > LEADER_SECONDS:
                        bus.set_withdrawn(False)
                    await wait_for_tick(CHECK_SECONDS)
            bus.set_withdrawn(False)
        await wait_for_tick(CHECK_SECONDS)

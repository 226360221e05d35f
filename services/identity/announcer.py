"""Notifies all agents when the pod behind an IP address changes, because they cache pod names.

Every replica of the identity component sends the notification once it has seen the change, so no
leader is needed. If a lagging replica gave an agent an outdated name, its own notification corrects
that later. An idle cluster sends nothing.
"""

import asyncio
import logging
from typing import Final

import msgspec

from cilia.bus import Bus
from cilia.runtime.errors import Unavailable
from services.identity.address_history import AddressHistory

log = logging.getLogger(__name__)

BATCH_SECONDS: Final = 1.0
"""Interval between announcements of deleted and changed pods."""
URGENT_SECONDS: Final = 0.02
"""Minimum interval between announcements of reused addresses."""


async def announce_changes(bus: Bus, history: AddressHistory, loaded: asyncio.Event) -> None:
    """Publish the history's changes once the endpoints are loaded, until cancelled."""
    await loaded.wait()
    history.take()  # ends the loading
    history.invalidate_all()
    bus.on_reconnect(history.invalidate_all)
    while True:
        await history.pending.wait()
        await bus.wait_connected()
        is_urgent = history.urgent.is_set and await history.urgent.wait()
        if (changes := history.take()) is None:
            continue
        try:
            await bus.publish(bus.subjects.pod_changes(), msgspec.json.encode(changes))
        except Unavailable as error:
            log.info("failed to notify agents of changed pod addresses, will retry: %s", error)
            history.invalidate_all()
            await asyncio.sleep(BATCH_SECONDS)
        await asyncio.sleep(URGENT_SECONDS if is_urgent else 0)
        if await history.urgent.wait(BATCH_SECONDS):
            history.urgent.set()

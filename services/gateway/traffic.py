"""Reads Envoy's traffic statistics, and drains a replica."""

import asyncio
from collections import Counter
from typing import Final

from services.gateway.envoy import Envoy
from services.gateway.resources.startup import STAT_PREFIX
from services.gateway.supervisor import Supervisor

POLL_SECONDS: Final = 0.25
QUIET_SECONDS: Final = 1.0
"""Time without traffic after which a replica without connections exits."""
IDLE_SECONDS: Final = 5.0
"""The same if idle HTTP connections remain. Closing one could race with its next request."""


async def read_traffic(envoy: Envoy | None) -> Counter[str]:
    """Return sums over all listeners, named like ``http.downstream_rq_active``."""
    found = await envoy.statistics(r"downstream_|^server\.memory") if envoy else {}
    return Counter({name.replace(f".{STAT_PREFIX}.", "."): value for name, value in found.items()})


async def drain(supervisor: Supervisor, delay_seconds: float) -> None:
    """Wait until the clients have left. Envoy accepts connections, and gets changes, to the end."""
    supervisor.is_draining = True
    supervisor.link.report()
    if not supervisor.status().sequence:
        return
    await asyncio.sleep(delay_seconds)
    before, quiet_seconds = None, 0.0
    while envoy := supervisor.envoy:
        await envoy.request("POST /healthcheck/fail")  # each HTTP connection ends with its next response
        now = await read_traffic(envoy)
        counts = {name: value for name, value in now.items() if "downstream_" in name}
        connections = now["listener.downstream_cx_active"]
        is_busy = not now or now["http.downstream_rq_active"] or connections > now["http.downstream_cx_active"]
        before, quiet_seconds = counts, 0 if is_busy or counts != before else quiet_seconds + POLL_SECONDS
        if quiet_seconds >= (IDLE_SECONDS if connections else QUIET_SECONDS):
            return
        await asyncio.sleep(POLL_SECONDS)

"""Starts the containers that Docker failed to restart because Cilia was not ready yet.

The Docker daemon restarts containers before it serves its API. Cilia's network driver needs that
API, so those restarts fail. Docker tries only once, whatever the restart policy says. An agent's
container can also fail, if Docker starts it before the container whose network it shares.
"""

import asyncio
from contextlib import suppress
from typing import Final

from cilia.client.docker.engine import call_engine, find_container
from cilia.client.reporter import Reporter
from cilia.runtime.errors import Failure
from services.docker.inventory import read_containers, read_networks

WINDOW_SECONDS: Final = 300.0
DELAY_SECONDS: Final = 5.0
ON_NODE_LABEL: Final = "io.cilia.shares-node-network"
"""Label of the agents and BGP speakers in compose.yaml."""


async def restart_stranded(driver: str, reporter: Reporter) -> None:
    """Retry those containers until they run, for five minutes: the agents may be starting too."""
    with suppress(TimeoutError):
        async with asyncio.timeout(WINDOW_SECONDS):
            while True:
                with suppress(Failure):
                    if not await _start_all(driver, reporter):
                        return
                await asyncio.sleep(DELAY_SECONDS)


async def _start_all(driver: str, reporter: Reporter) -> int:
    """Try each stranded container once, and return how many there were."""
    networks = {each.name for each in await read_networks(driver)}
    count = 0
    for each in await read_containers(status=["exited"]):
        is_on_node = ON_NODE_LABEL in (each.labels or ())
        if networks.isdisjoint(each.networks) and not is_on_node:
            continue
        container = await find_container(each.id)
        signs = (f'plugin "{driver}"', f"{driver}.sock", "is unavailable")
        error = container.state.error
        was_stranded = bool(error) if is_on_node else any(sign in error for sign in signs)
        if was_stranded and container.host_config.restart_policy.name not in ("", "no"):
            count += 1
            async with call_engine(f"/containers/{each.id}/start", "POST") as (status, _):
                if status == "204":
                    reporter.inform(
                        f"started container {each.name!r}, which Docker had tried to start before its network was ready"
                    )
    return count

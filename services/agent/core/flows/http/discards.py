"""Polls ``cilia-proxy`` for the number of Envoy access log lines that it has discarded."""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from cilia.model.http.files import SYNC_SECONDS, ProxyStatus
from cilia.runtime.concurrency.notify import Wakeup
from services.agent.base.helper_process import read_socket

log = logging.getLogger(__name__)

POLL_SECONDS: Final = 5.0


async def poll_discarded_lines(control_socket: Path, has_read: Wakeup, add: Callable[[int], None]) -> None:
    """Pass each increase of the number to ``add``, until cancelled. An idle log causes no work."""
    known = 0
    while True:
        await has_read.wait()
        await asyncio.sleep(POLL_SECONDS)
        try:
            response = await read_socket(control_socket, 2 * SYNC_SECONDS)
            total = msgspec.json.decode(response, type=ProxyStatus).discarded_flows
        except (OSError, msgspec.DecodeError) as error:
            log.debug("failed to get the number of discarded HTTP flows from cilia-proxy, will retry: %s", error)
            continue
        add(total - known if total >= known else total)  # a restarted cilia-proxy counts from 0
        known = total

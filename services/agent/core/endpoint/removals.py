"""Deletes the links of disconnected pods in the background, because each takes about 20 ms."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from cilia.contracts.ids import EndpointId
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from services.agent.base.errors import AgentError

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 1.0
MAX_RETRY_SECONDS: Final = 30.0


class RemovalQueue:
    """Queue of pods whose links must still be deleted. The supervisor runs ``run``.

    Args:
        finish: Completes the removal of a pod (services.agent.core.endpoint.lifecycle).
    """

    def __init__(self, finish: Callable[[EndpointId], Awaitable[None]]) -> None:
        self._finish = finish
        self._pending: set[EndpointId] = set()
        self._wake = Wakeup()
        self._backoff = Backoff(RETRY_SECONDS, MAX_RETRY_SECONDS)

    @property
    def pending(self) -> int:
        """Number of pods that are cut off, and not removed yet."""
        return len(self._pending)

    def add(self, endpoint: EndpointId) -> None:
        """Queue the removal of a pod whose traffic has been stopped."""
        self._pending.add(endpoint)
        self._wake.set()

    async def run(self) -> None:
        """Remove queued pods, with retries, until cancelled."""
        while True:
            await self._wake.wait()
            removed = await asyncio.gather(*map(self._remove, tuple(self._pending)))
            if all(removed):
                self._backoff.reset()
            else:
                await self._backoff.sleep()
                self._wake.set()

    async def _remove(self, endpoint: EndpointId) -> bool:
        try:
            await self._finish(endpoint)
        except AgentError as error:
            log.warning("failed to remove disconnected endpoint %d, will retry: %s", endpoint, error)
            return False
        self._pending.discard(endpoint)
        return True

"""Publishes the node's IP addresses, so that other nodes recognise traffic from this node.

The agent sends the full list to the ipam component whenever the node registers or an address
changes, and retries until the request succeeds.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from cilia.bus import Bus
from cilia.contracts.ids import Incarnation, NodeName
from cilia.contracts.ipam import IPAM_ADDRESSES, TellAddresses
from cilia.contracts.messages import ProblemCode
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Refused, Unavailable

log = logging.getLogger(__name__)

FIRST_BACKOFF_SECONDS: Final = 0.5
MAX_BACKOFF_SECONDS: Final = 10.0
MIN_INTERVAL_SECONDS: Final = 1.0
"""Minimum interval between publications, which limits the cost of a flapping address."""


class AddressPublisher:
    """Sends the node's addresses to ipam. The supervisor runs ``run``.

    Args:
        incarnation: Waits for the node's registration, and returns its incarnation.
        addresses: Returns the current addresses.
    """

    def __init__(
        self,
        bus: Bus,
        node: NodeName,
        incarnation: Callable[[], Awaitable[Incarnation]],
        addresses: Callable[[], tuple[str, ...]],
    ) -> None:
        self._bus = bus
        self._node = node
        self._incarnation = incarnation
        self._addresses = addresses
        self._due = Wakeup()
        self._reported: TellAddresses | None = None
        self.is_done = False
        """No publication is due."""
        self.last_error = ""
        """Why the last publication failed; empty if it succeeded."""

    def renew(self) -> None:
        """Schedule a publication, which is skipped if addresses and incarnation are unchanged."""
        self.is_done = False
        self._due.set()

    async def run(self) -> None:
        """Publish the addresses after each change, until cancelled."""
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            await self._due.wait()
            if await self._publish():
                self.is_done = not self._due.is_set
                backoff.reset()
                await asyncio.sleep(MIN_INTERVAL_SECONDS)
            else:
                self._due.set()
                await backoff.sleep()

    async def _publish(self) -> bool:
        """Publish the addresses. Return False if a retry is needed."""
        request = TellAddresses(self._node, await self._incarnation(), self._addresses())
        if request == self._reported:
            return True
        try:
            await self._bus.call(IPAM_ADDRESSES, request)
        except Refused as error:
            self.last_error = f"failed to publish the node's addresses: {error}"
            log.warning("%s", self.last_error)
            return error.problem.code is ProblemCode.NOT_FOUND  # the next registration publishes them
        except Unavailable as error:
            self.last_error = f"failed to publish the node's addresses: {error}"
            return False
        self._reported, self.last_error = request, ""
        return True

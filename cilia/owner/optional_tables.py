"""Publishes tables that are newer than a release, once the bus permits it.

A NATS configuration from that release lacks the tables. Everything else must work there.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from cilia.bus import Bus
from cilia.owner.leadership import Elected, publish_while_elected
from cilia.table.publisher import TablePublisher

RETRY_SECONDS: Final = 5.0


class OptionalTables:
    """Publishers whose permissions were introduced together."""

    def __init__(self, bus: Bus, *publishers: TablePublisher[Any, Any]) -> None:
        self.is_refused = False
        self._bus = bus
        self._publishers = publishers

    async def run(self, election: Elected, is_needed: Callable[[], bool]) -> None:
        """Publish until cancelled.

        Args:
            is_needed: Returns True if it is worth asking again after a refusal, which NATS logs.
        """
        subject = self._bus.subjects.snapshot(self._publishers[0].changelog.table)
        self.is_refused = not await self._bus.may_subscribe(subject)
        while self.is_refused:
            await asyncio.sleep(RETRY_SECONDS)
            self.is_refused = not (is_needed() and await self._bus.may_subscribe(subject))
        async with asyncio.TaskGroup() as group:
            for publisher in self._publishers:
                for name, loop in publisher.loops().items():
                    group.create_task(loop(), name=name)
            await publish_while_elected(election, self._publishers)

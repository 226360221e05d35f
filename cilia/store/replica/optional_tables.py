"""Publishes the tables that a release adds, but only once NATS permits their subjects.

A NATS configuration that an earlier release generated has no permissions for these tables. The rest
of the component must still work with that configuration.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from cilia.bus import Bus
from cilia.store.replica.leadership import Candidate, publish_while_elected
from cilia.table.gate import Gate
from cilia.table.publisher import TablePublisher

RETRY_SECONDS: Final = 5.0


class OptionalTables:
    """Publishers whose permissions were introduced together."""

    def __init__(self, bus: Bus, *publishers: TablePublisher[Any, Any]) -> None:
        self.is_refused = False
        self._bus = bus
        self._publishers = publishers

    def guard(self, gate: Gate) -> None:
        """Let ``gate`` decide which snapshot requests are served."""
        for publisher in self._publishers:
            publisher.guard(gate)

    async def run(self, election: Candidate, is_needed: Callable[[], bool]) -> None:
        """Wait for permission, and then publish the tables until cancelled.

        Args:
            is_needed: Returns True if the tables are in use. A denied subscription is retried only
                then, because NATS logs every denial.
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

"""Publishes the tables ``announcements`` and ``conditions`` once the bus permits it.

A NATS configuration from an older release lacks these tables. Everything else must work there.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from cilia.bus import Bus
from cilia.contracts.announcements import ANNOUNCEMENTS, CONDITIONS
from cilia.kvstore import Changes, Reset
from cilia.owner.informer import commit_step
from cilia.owner.leadership import Elected, publish_while_elected
from cilia.table.publisher import TablePublisher
from services.loadbalancer.advertising.derivation import Changed

RETRY_SECONDS: Final = 5.0
NOT_PERMITTED: Final = "L2 policies and BGP objects have no effect until 'cilia pki init' updates the NATS permissions"


class Publication:
    """The publishers of both tables."""

    def __init__(self, bus: Bus) -> None:
        self.is_refused = False
        self._bus = bus
        self._announcements = TablePublisher(bus, ANNOUNCEMENTS)
        self._conditions = TablePublisher(bus, CONDITIONS)

    def commit(self, changed: Changed, step: Reset | Changes, epoch: int) -> None:
        """Commit the rows that one step of etcd changed."""
        commit_step(self._announcements, changed.announcements, step, epoch)
        commit_step(self._conditions, changed.conditions, step, epoch)

    async def run(self, election: Elected, is_needed: Callable[[], bool]) -> None:
        """Publish until cancelled.

        Args:
            is_needed: Returns True if it is worth asking again after a refusal, which NATS logs.
        """
        subject = self._bus.subjects.snapshot(ANNOUNCEMENTS)
        self.is_refused = not await self._bus.may_subscribe(subject)
        while self.is_refused:
            await asyncio.sleep(RETRY_SECONDS)
            self.is_refused = not (is_needed() and await self._bus.may_subscribe(subject))
        async with asyncio.TaskGroup() as group:
            for name, loop in (self._announcements.loops() | self._conditions.loops()).items():
                group.create_task(loop(), name=name)
            await publish_while_elected(election, (self._announcements, self._conditions))

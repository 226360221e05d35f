"""Subscribes to the Service addresses that this node must announce through ARP, NDP or BGP.

The control plane publishes one list per node in the ``announcements`` table on NATS. The agent's L2
announcer and its BGP subsystem share the subscription.
"""

import asyncio
from collections.abc import Iterable

from cilia.bus import Bus
from cilia.concurrency.notify import Signal
from cilia.contracts.announcements import ANNOUNCEMENTS, Announcements
from cilia.process.lifecycle import Loop
from cilia.table.subscriber import TableSubscriber
from services.agent.subsystem import Subsystem


class AnnouncementsSubsystem(Subsystem):
    """Passes each usable version of the row to the subscribers of ``changed``."""

    def __init__(self, bus: Bus, node: str) -> None:
        self.changed = Signal[Announcements]()
        self.bus, self._node = bus, node
        self._table = TableSubscriber(bus, ANNOUNCEMENTS, [node], is_optional=True)
        self._row: Announcements | None = None

    def loops(self) -> dict[str, Loop]:
        """Return the loops of the table."""
        return {"table announcements": self._subscribe, "feed announcements": self._watch_table}

    def warnings(self) -> Iterable[str]:
        """Return why the row is not usable."""
        if self._row and self._row.unknown:
            yield f"L2 and BGP announcements keep their last state, because {self._row.unknown}"

    async def _subscribe(self) -> None:
        """Wait for the permission, which the NATS configuration of an older release lacks."""
        while not await self.bus.may_subscribe(self.bus.subjects.delta(ANNOUNCEMENTS, self._node)):
            await self._wait_for_beacon()
        await self._table.run()

    async def _wait_for_beacon(self) -> None:
        received = asyncio.Event()

        async def deliver(_: object) -> None:
            received.set()

        subscription = await self.bus.subscribe(self.bus.subjects.beacon(ANNOUNCEMENTS), deliver)
        try:
            await received.wait()
        finally:
            await self.bus.unsubscribe(subscription)

    async def _watch_table(self) -> None:
        await self._table.wait_complete()
        self._notify()
        async for _ in self._table.changes():
            self._notify()

    def _notify(self) -> None:
        row = self._table.rows(self._node).get(self._node, Announcements())
        if row != self._row:
            self._row = row
            if not row.unknown:
                self.changed.emit(row)

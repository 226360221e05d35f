"""Receives the node's assignment from the policy component, and reports the node's progress."""

import asyncio
from typing import Final

from cilia.bus import Bus
from cilia.contracts.host_policy import HOST_ASSIGNMENTS, POLICY_HOST_REPORT, HostAssignment, HostReport, HostState
from cilia.contracts.ids import NodeName
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Signal, Wakeup
from cilia.runtime.errors import Refused, Unavailable
from cilia.table.subscriber import TableSubscriber

FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 2.0, 60.0
SETTLE_SECONDS: Final = 0.1
"""Delay of a report. Most probations end sooner, and then need only one write to etcd."""


class Reports:
    """The node's exchange with the policy component. The supervisor runs the three loops."""

    def __init__(self, bus: Bus, node: NodeName) -> None:
        self.assigned = Signal[[]]()
        self.error = ""
        self._bus, self._node = bus, node
        self._table = TableSubscriber(bus, HOST_ASSIGNMENTS, [node], is_optional=True)
        self._report: HostReport | None = None
        self._due = Wakeup()

    @property
    def assignment(self) -> HostAssignment | None:
        """The node's assignment. Without one, the node keeps what it enforces."""
        return self._table.rows(self._node).get(self._node)

    def set_report(self, report: HostReport) -> None:
        """Set the report that the policy component should have."""
        if report != self._report:
            self._report = report
            self._due.set()

    async def subscribe(self) -> None:
        """Follow the table once NATS permits it. An older release's configuration does not."""
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while not await self._bus.may_subscribe(self._bus.subjects.delta(HOST_ASSIGNMENTS, self._node)):
            self.error = "NATS does not let this agent read its host policy; update the NATS permissions"
            await backoff.sleep()
        self.error = ""
        await self._table.run()

    async def watch(self) -> None:
        """Announce each change of the assignment, until cancelled."""
        async for _ in self._table.changes():
            self.assigned.emit()
            self._due.set()

    async def run(self) -> None:
        """Repeat the report until the assignment shows that it is stored. Never returns."""
        self._bus.on_reconnect(self._due.set)
        await self._table.wait_complete()
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            await asyncio.sleep(SETTLE_SECONDS)
            report, row = self._report, self.assignment
            if report is None or (row.reported == report.checksum if row else report.state is HostState.OPEN):
                self.error = ""
                backoff.reset()
                await self._due.wait()
                continue
            try:
                await self._bus.call(POLICY_HOST_REPORT, report)
                self.error = ""
            except (Refused, Unavailable) as error:
                self.error = f"failed to report the state of the host firewall, will retry: {error}"
            await self._due.wait(backoff.next_seconds())

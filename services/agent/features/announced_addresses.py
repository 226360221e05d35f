"""Subscribes to the Service addresses that this node must announce through ARP, NDP or BGP.

The control plane publishes one list per node in the ``announcements`` table on NATS. The agent's L2
announcer and its BGP subsystem share the subscription.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_address

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts.announcements import AGENT_ANNOUNCED, ANNOUNCEMENTS, Announced, Announcements, CheckAnnounced
from cilia.contracts.messages import Problem, ProblemCode
from cilia.runtime.concurrency.notify import AsyncSignal, Signal
from cilia.runtime.errors import Refused
from cilia.runtime.process.lifecycle import Loop
from cilia.table.subscriber import TableSubscriber
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.balancer.change_check import ChangeCheck


@dataclass
class AddressReport:
    """Collects the fields of :class:`Announced` from the announcers."""

    addresses: list[str] = field(default_factory=list)
    on_link: list[str] = field(default_factory=list)
    problems: dict[str, list[str]] = field(default_factory=dict)
    bgp_stall: str = ""
    """Input from a :class:`ChangeCheck`."""


class AnnouncementsSubsystem(Subsystem):
    """Passes each usable version of the row to the subscribers of ``changed``."""

    def __init__(self, bus: Bus, node: str) -> None:
        self.changed = Signal[Announcements](lambda: [(self._usable,)] if self._usable else [])
        self.checked = Signal[Sequence[str], AddressReport]()
        """Each announcer adds to the report what it does about the addresses."""
        self.checking_change = AsyncSignal[ChangeCheck]()
        """Each announcer applies a change, and adds the addresses that it is to announce."""
        self.bus, self._node = bus, node
        self._table = TableSubscriber(bus, ANNOUNCEMENTS, [node], is_optional=True)
        self._row: Announcements | None = None
        self._usable: Announcements | None = None

    def loops(self) -> dict[str, Loop]:
        """Return the loops of the table."""
        return {"table announcements": self._table.run, "feed announcements": self._watch_table}

    def calls(self) -> Calls:
        """Return the call with which the loadbalancer component checks its pools."""
        return AGENT_ANNOUNCED.handled_by(self._check)

    def warnings(self) -> Iterable[str]:
        """Return why the row is not usable."""
        if self._row and self._row.unknown:
            yield f"L2 and BGP announcements keep their last state, because {self._row.unknown}"

    async def check_change(self, check: ChangeCheck) -> None:
        """Give the announcers the row of a change, and add their reports about its addresses."""
        if self._table.sequence(self._node) < check.scope.announcements:
            check.obstacles.append("the agent has not received its L2 and BGP configuration")
        elif check.scope.announcements:
            self._notify()
            check.obstacles += self.warnings() if check.scope.l2_policies or check.scope.changes_bgp else ()
        await self.checking_change.emit(check)
        self.checked.emit(sorted(check.addresses), report := AddressReport(bgp_stall=check.bgp_stall))
        check.announcements |= {address: problem for problem, some in report.problems.items() for address in some}
        check.announcements |= dict.fromkeys(report.addresses, "")

    async def _check(self, request: CheckAnnounced) -> Announced:
        try:
            for address in request.addresses:
                ip_address(address)
        except ValueError as error:
            raise Refused(Problem(ProblemCode.INVALID, str(error), "addresses")) from error
        self.checked.emit(request.addresses, report := AddressReport())
        problems = {cause: tuple(addresses) for cause, addresses in report.problems.items()}
        return Announced(tuple(report.addresses), tuple(report.on_link), problems)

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
                self._usable = row
                self.changed.emit(row)


def open_announced_addresses(core: Core, group: Group) -> AnnouncementsSubsystem:
    """Open the feature. The load balancer's check of a change includes the announcers."""
    announced = group.add(AnnouncementsSubsystem(core.bus, core.config.node))
    core.balancer.checking_change.subscribe(announced.check_change)
    return announced

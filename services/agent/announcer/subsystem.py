"""L2 announcement subsystem: runs a speaker per uplink while the node may announce an address."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from itertools import islice
from typing import Final, TypeVar

from cilia.bus import Bus
from cilia.contracts.agent_events import AgentEventKind
from cilia.lifecycle import Loop
from cilia.metrics import Metrics
from cilia.notify import Wakeup
from services.agent.address import text, unpacked
from services.agent.announcer.candidacy import Candidacy
from services.agent.announcer.neighbours import solicited_group
from services.agent.announcer.rank import Candidate, Contact, Standing, candidate_id
from services.agent.announcer.sockets import LinkSockets
from services.agent.announcer.speaker import Speaker
from services.agent.balancer.directory import ServiceDirectory, ServiceView
from services.agent.events.log import EventLog
from services.agent.kernel import Kernel
from services.agent.keyed_loops import KeyedLoops
from services.agent.netlink.notices import Subject
from services.agent.netlink.queries import read_carrier
from services.agent.subsystem import Subsystem

T = TypeVar("T")

RETRY_SECONDS: Final = 2.0
REST_SECONDS: Final = 0.05
"""Least pause between two looks at an uplink: each pod's link makes notices, too."""
MAX_NOTED: Final = 64
"""Addresses of one change that become events."""


class AnnouncerSubsystem(Subsystem):
    """Answers to ARP and neighbour discovery for the addresses of services."""

    def __init__(self, cluster: str, kernel: Kernel, bus: Bus, directory: ServiceDirectory, events: EventLog) -> None:
        self._cluster, self._kernel, self._bus, self._events = cluster, kernel, bus, events
        self._candidacy, self._contact = Candidacy(events.node), Contact()
        self._uplinks = KeyedLoops(self._attend)
        self._speakers: dict[int, Speaker] = {}
        self._errors: dict[int, str] = {}
        self._attended: tuple[int, ...] = ()
        directory.listeners.append(self._follow)
        kernel.host.listeners.append(self._choose_uplinks)

    def loops(self) -> dict[str, Loop]:
        """Return the loop of all uplinks."""
        return {"announcements": self._uplinks.run}

    def errors(self) -> Iterable[str]:
        """Return why an uplink doesn't answer."""
        return [error for uplink, error in self._errors.items() if uplink in self._attended]

    def measure(self, metrics: Metrics) -> None:
        """Show how many addresses the node holds."""
        metrics.gauge(
            "addresses_announced",
            "Service IPs that this node announces, counted once per uplink",
            lambda: sum(len(each.held) for each in self._speakers.values()),
        )

    def _follow(self, _name: str, before: ServiceView | None, after: ServiceView | None) -> None:
        if changed := self._candidacy.follow(before, after):
            for speaker in self._speakers.values():
                speaker.review(changed)
            self._choose_uplinks()

    def _choose_uplinks(self) -> None:
        wanted = self._kernel.devices.uplinks if self._candidacy.addresses else ()
        for uplink in {*self._attended, *wanted}:
            self._uplinks.set(uplink, is_wanted=uplink in wanted)
        self._attended = wanted

    async def _attend(self, uplink: int) -> None:
        sockets = await self._insist(uplink, partial(self._kernel.links.run, LinkSockets, uplink))
        own, changed = Candidate(candidate_id(self._cluster, self._events.node, sockets.name)), Wakeup()
        tell = partial(self._note, sockets.name, changed)
        speaker = self._speakers[uplink] = Speaker(sockets, own, self._candidacy.addresses, self._standing, tell)
        try:
            with self._kernel.notices(Subject.LINKS) as notices:
                async with asyncio.TaskGroup() as group:
                    group.create_task(speaker.run())
                    group.create_task(notices.watch(changed.set))
                    while True:
                        await self._insist(uplink, partial(self._look, uplink, sockets, speaker))
                        await asyncio.sleep(REST_SECONDS)
                        await changed.wait()
        finally:
            del self._speakers[uplink]
            await self._kernel.links.run(sockets.close)

    async def _look(self, uplink: int, sockets: LinkSockets, speaker: Speaker) -> None:
        speaker.set_carrier(await self._kernel.links.run(read_carrier, uplink))
        await self._kernel.links.run(sockets.join, set(filter(None, map(solicited_group, speaker.held))))

    async def _insist(self, uplink: int, attempt: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                result = await attempt()
            except OSError as error:
                self._errors[uplink] = f"failed to announce Service IPs on device {uplink}, will retry: {error}"
                await asyncio.sleep(RETRY_SECONDS)
            else:
                self._errors.pop(uplink, None)
                return result

    def _standing(self) -> Standing:
        return self._contact.standing(asyncio.get_running_loop().time(), is_connected=self._bus.connected)

    def _note(self, device: str, changed: Wakeup, gained: Collection[bytes], lost: Collection[bytes]) -> None:
        changed.set()
        for kind, addresses in ((AgentEventKind.ADDRESS_GAINED, gained), (AgentEventKind.ADDRESS_LOST, lost)):
            for address in islice(addresses, MAX_NOTED):
                self._events.add(kind, text(unpacked(address)), detail=f"on {device}")

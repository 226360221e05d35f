"""Runs an L2 speaker on each uplink that has addresses to announce."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from itertools import islice
from typing import Final, TypeVar

from cilia.contracts.agent_events import AgentEventKind
from cilia.runtime.concurrency.notify import Wakeup
from services.agent.base.address import ip_text, unpack_ip
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.netlink.notifications import Subject
from services.agent.base.datapath.netlink.queries import read_carrier
from services.agent.base.keyed_loops import KeyedLoops
from services.agent.core.events.log import EventLog
from services.agent.features.l2.claims import KernelClaims
from services.agent.features.l2.neighbours import solicited_group
from services.agent.features.l2.sockets import LinkSockets
from services.agent.features.l2.speaker import Role, Speaker

T = TypeVar("T")

RETRY_SECONDS: Final = 2.0
MIN_CHECK_SECONDS: Final = 0.05
"""Minimum interval between checks of an uplink. Pod links also cause netlink notifications."""
MAX_LOGGED: Final = 64
"""Maximum number of gained or lost addresses per change that are logged as events."""


class UplinkSpeakers:
    """Opens the speakers' sockets, tells them the state of their links, and logs their events.

    Args:
        subject: Names the addresses in error messages.
        find_role: Returns the node's role on an uplink, given the uplink's index and name.
    """

    def __init__(
        self,
        kernel: Kernel,
        log: EventLog,
        *,
        subject: str,
        claims: KernelClaims,
        find_role: Callable[[int, str], Role],
    ) -> None:
        self.speakers: dict[int, Speaker] = {}
        self.errors: dict[int, str] = {}
        self.attended: tuple[int, ...] = ()
        self._kernel, self._events, self._subject = kernel, log, subject
        self._claims, self._find_role = claims, find_role
        self._loops = KeyedLoops(self._run_speaker)

    async def run(self) -> None:
        """Run the speakers until cancelled."""
        await self._loops.run()

    def attend(self, uplinks: Iterable[int]) -> None:
        """Run speakers on exactly these uplinks."""
        wanted = tuple(uplinks)
        for uplink in {*self.attended, *wanted}:
            self._loops.set(uplink, is_wanted=uplink in wanted)
        self.attended = wanted

    def mark_changed(self, uplink: int, addresses: Iterable[bytes]) -> None:
        """Have an uplink's speaker re-evaluate addresses, if it is running."""
        if uplink in self.speakers:
            self.speakers[uplink].mark_changed(addresses)

    async def _run_speaker(self, uplink: int) -> None:
        sockets, changed = await self._retry(uplink, partial(self._kernel.links.run, LinkSockets, uplink)), Wakeup()
        notify = partial(self._record_address_events, sockets.name, changed)
        speaker = self.speakers[uplink] = Speaker(
            uplink, sockets, self._find_role(uplink, sockets.name), self._claims, notify
        )
        try:
            with self._kernel.monitor(Subject.LINKS) as notifications:
                async with asyncio.TaskGroup() as group:
                    group.create_task(speaker.run())
                    group.create_task(notifications.watch(changed.set))
                    while True:
                        await self._retry(uplink, partial(self._check_uplink, uplink, sockets, speaker))
                        await asyncio.sleep(MIN_CHECK_SECONDS)
                        await changed.wait()
        finally:
            del self.speakers[uplink]
            await self._kernel.links.run(sockets.close)

    async def _check_uplink(self, uplink: int, sockets: LinkSockets, speaker: Speaker) -> None:
        speaker.set_carrier(await self._kernel.links.run(read_carrier, uplink))
        await self._kernel.links.run(sockets.join_groups, set(filter(None, map(solicited_group, speaker.held))))

    async def _retry(self, uplink: int, attempt: Callable[[], Awaitable[T]]) -> T:
        while True:
            try:
                result = await attempt()
            except OSError as error:
                self.errors[uplink] = f"failed to announce {self._subject} on device {uplink}, will retry: {error}"
                await asyncio.sleep(RETRY_SECONDS)
            else:
                self.errors.pop(uplink, None)
                return result

    def _record_address_events(
        self, device: str, changed: Wakeup, gained: Collection[bytes], lost: Collection[bytes]
    ) -> None:
        changed.set()
        for kind, addresses in ((AgentEventKind.ADDRESS_GAINED, gained), (AgentEventKind.ADDRESS_LOST, lost)):
            for address in islice(addresses, MAX_LOGGED):
                self._events.add(kind, ip_text(unpack_ip(address)), detail=f"on {device}")

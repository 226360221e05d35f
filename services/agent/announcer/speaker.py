"""Runs the election on one uplink, and answers ARP and NDP for the addresses that it wins."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Set
from typing import Final

from cilia.concurrency.notify import Wakeup
from services.agent.announcer.adverts import Advert
from services.agent.announcer.election import Election
from services.agent.announcer.neighbours import ETHERNET, announcement, answer_arp, answer_solicitation
from services.agent.announcer.rank import Candidate, Standing
from services.agent.announcer.sockets import ADVERT_GROUP, ETH_P_ADVERT, LinkSockets, receive
from services.agent.netlink.queries import Carrier

REST_SECONDS: Final = 0.02
REST_FACTOR: Final = 4
"""Rest after a round, in multiples of its time, up to five times the least: floods get a share."""


class Speaker:
    """Silent until it is told of a carrier.

    Args:
        wanted: Addresses that the node may hold; whoever changes them calls :meth:`review`.
        standing: Returns the node's standing now.
        tell: Listener to the addresses that were gained, and those that were lost.
    """

    def __init__(
        self,
        sockets: LinkSockets,
        own: Candidate,
        wanted: Set[bytes],
        standing: Callable[[], Standing],
        tell: Callable[[Collection[bytes], Collection[bytes]], None],
    ) -> None:
        self._sockets, self._own, self._wanted, self._standing, self._tell = sockets, own, wanted, standing, tell
        self._loop = asyncio.get_running_loop()
        self._carrier = Carrier(is_up=False, changes=0, mac=bytes(6))
        self._election = Election(own, frozenset(), 0.0)
        self._due = Wakeup()

    @property
    def held(self) -> Set[bytes]:
        """Addresses for which it answers."""
        return self._election.held

    def review(self, addresses: Iterable[bytes]) -> None:
        """Take addresses that are wanted now, or no more."""
        self._election.review(addresses)
        self._due.set()

    def set_carrier(self, carrier: Carrier) -> None:
        """Hold nothing while the link is down; announce anew if it was, or has another MAC."""
        former, self._carrier = self._carrier, carrier
        if carrier.is_up != former.is_up:
            self._tell((), self.held)
            self._election = Election(self._own, self._wanted if carrier.is_up else frozenset(), self._loop.time())
        elif carrier != former:
            self._election.announce(self.held)
        self._due.set()

    async def run(self) -> None:
        """Speak until cancelled; what is still wanted then is kept for the next agent."""
        try:
            while True:
                began = self._loop.time()
                self._speak(began)
                await asyncio.sleep(min(max(REST_SECONDS, (self._loop.time() - began) * REST_FACTOR), 5 * REST_SECONDS))
                await self._wait()
        finally:
            self._speak(self._loop.time())
            self._advertise(self._election.farewell())

    def _speak(self, now: float) -> None:
        """Hear rivals first: after a pause of the process they may hold what was ours."""
        sockets, election, mac = self._sockets, self._election, self._carrier.mac
        for frame in receive(sockets.adverts):
            if advert := Advert.parse(frame[ETHERNET.size :]):
                election.hear(advert, now)
        election.stand(self._standing())
        step = election.step(now)
        self._advertise(step.adverts)
        for address in step.announced:
            sockets.send(announcement(address, mac))
        for opened, answer in ((sockets.arp, answer_arp), (sockets.solicitations, answer_solicitation)):
            for frame in receive(opened) if election.held else ():
                if reply := answer(frame, election.held, mac):
                    sockets.send(reply)
        if step.gained or step.lost:
            self._tell(step.gained, step.lost)

    def _advertise(self, adverts: Iterable[Advert]) -> None:
        for advert in adverts:
            self._sockets.send(ETHERNET.pack(ADVERT_GROUP, self._carrier.mac, ETH_P_ADVERT) + advert.pack())

    async def _wait(self) -> None:
        sockets = self._sockets
        heard = (sockets.adverts, sockets.arp, sockets.solicitations) if self.held else (sockets.adverts,)
        for opened in heard:
            self._loop.add_reader(opened.fileno(), self._due.set)
        try:
            await self._due.wait(self._election.next_step() - self._loop.time())
        finally:
            for opened in heard:
                self._loop.remove_reader(opened.fileno())

"""Answers ARP and NDP on one uplink for the addresses that this node is elected to announce, and
takes part in that election.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Set
from typing import Final

from cilia.runtime.concurrency.notify import Wakeup
from services.agent.base.datapath.netlink.queries import Carrier
from services.agent.features.l2.adverts import Advert
from services.agent.features.l2.election import Election, Step
from services.agent.features.l2.neighbours import ETHERNET, build_announcement, reply_to_arp, reply_to_solicitation
from services.agent.features.l2.rank import Candidate, ConnectionState
from services.agent.features.l2.sockets import ADVERT_GROUP, ETH_P_ADVERT, LinkSockets, receive

REST_SECONDS: Final = 0.02
REST_FACTOR: Final = 4
"""Delay after a round, as a multiple of its duration, which limits CPU use under a flood.

The delay stays between one and five times REST_SECONDS.
"""
Notify = Callable[[Collection[bytes], Collection[bytes]], None]


class Speaker:
    """Announces addresses on one uplink, once :meth:`set_carrier` reports that the link is up.

    Args:
        elect: Starts an election at the given time, whenever the link comes up.
        standing: Returns the current state of the node's bus connection.
        notify: Called with the addresses that were gained and the addresses that were lost.
    """

    def __init__(
        self,
        sockets: LinkSockets,
        own: Candidate,
        elect: Callable[[float], Election],
        standing: Callable[[], ConnectionState],
        notify: Notify,
    ) -> None:
        self._sockets, self._own, self._elect, self._state, self._notify = sockets, own, elect, standing, notify
        self._loop = asyncio.get_running_loop()
        self._carrier = Carrier(is_up=False, changes=0, mac=bytes(6))
        self._election = Election(own, frozenset(), 0.0)
        self._due = Wakeup()

    @property
    def held(self) -> Set[bytes]:
        """The addresses for which this node answers ARP and NDP on the uplink."""
        return self._election.held

    @property
    def has_carrier(self) -> bool:
        """Whether the link is up."""
        return self._carrier.is_up

    def is_claimed(self, address: bytes) -> bool:
        """Return True if any node on the link holds an address."""
        return self._election.is_claimed(address)

    def mark_changed(self, addresses: Iterable[bytes]) -> None:
        """Re-evaluate addresses that the node may now claim, or may no longer claim."""
        self._election.mark_changed(addresses)
        self._due.set()

    def set_carrier(self, carrier: Carrier) -> None:
        """Apply the link's state.

        All addresses are released while the link is down. They are announced again after a flap or
        a change of the MAC address.
        """
        previous, self._carrier = self._carrier, carrier
        if carrier.is_up != previous.is_up:
            self._notify((), self.held)
            now = self._loop.time()
            self._election = self._elect(now) if carrier.is_up else Election(self._own, frozenset(), now)
        elif carrier != previous:
            self._election.announce(self.held)
        self._due.set()

    async def run(self) -> None:
        """Run until cancelled, and then reserve the held addresses for the next agent."""
        try:
            while True:
                began = self._loop.time()
                self._run_round(began)
                await asyncio.sleep(min(max(REST_SECONDS, (self._loop.time() - began) * REST_FACTOR), 5 * REST_SECONDS))
                await self._wait()
        finally:
            self._run_round(self._loop.time())
            self._advertise(self._election.shutdown_adverts())

    def _run_round(self, now: float) -> Step:
        """Run one round of the election, and answer ARP and NDP.

        Advertisements are read first, because other nodes may have taken over during a stall.
        """
        sockets, election, mac = self._sockets, self._election, self._carrier.mac
        for frame in receive(sockets.adverts):
            if advert := Advert.parse(frame[ETHERNET.size :]):
                self._receive_advert(advert, ETHERNET.unpack_from(frame)[1], now)
        election.set_connection_state(self._state())
        step = election.step(now)
        self._advertise(step.adverts)
        for address in step.announced:
            sockets.send(build_announcement(address, mac))
        for opened, response in ((sockets.arp, reply_to_arp), (sockets.solicitations, reply_to_solicitation)):
            for frame in receive(opened) if election.held else ():
                if reply := response(frame, election.held, mac):
                    sockets.send(reply)
        if step.gained or step.lost:
            self._notify(step.gained, step.lost)
        return step

    def _receive_advert(self, advert: Advert, _sender_mac: bytes, now: float, /) -> None:
        self._election.receive_advert(advert, now)

    def _advertise(self, adverts: Iterable[Advert]) -> None:
        for advert in adverts:
            self._sockets.send(ETHERNET.pack(ADVERT_GROUP, self._carrier.mac, ETH_P_ADVERT) + advert.pack())

    async def _wait(self) -> None:
        sockets = self._sockets
        received = (sockets.adverts, sockets.arp, sockets.solicitations) if self.held else (sockets.adverts,)
        for opened in received:
            self._loop.add_reader(opened.fileno(), self._due.set)
        try:
            await self._due.wait(self._election.next_step_time() - self._loop.time())
        finally:
            for opened in received:
                self._loop.remove_reader(opened.fileno())

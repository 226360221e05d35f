"""Answers ARP and NDP on one uplink for the addresses that this node is elected to announce, and
takes part in that election.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Iterable, Set
from typing import Final, NamedTuple

from cilia.runtime.concurrency.notify import Wakeup
from services.agent.base.datapath.netlink.queries import Carrier
from services.agent.features.l2.adverts import Advert
from services.agent.features.l2.claims import ClaimQueries, KernelClaims
from services.agent.features.l2.election import Election
from services.agent.features.l2.neighbours import ETHERNET, build_announcement, reply_to_arp, reply_to_solicitation
from services.agent.features.l2.rank import Candidate, ConnectionState
from services.agent.features.l2.sockets import ADVERT_GROUP, ETH_P_ADVERT, LinkSockets, receive

REST_SECONDS: Final = 0.02
REST_FACTOR: Final = 4
"""Delay after a round, as a multiple of its duration, which limits CPU use under a flood.

The delay stays between one and five times REST_SECONDS.
"""
Notify = Callable[[Collection[bytes], Collection[bytes]], None]


class Role(NamedTuple):
    """How a node takes part in the election on one uplink.

    Attributes:
        elect: Starts an election at the given time, with the addresses that the kernel holds.
        standing: Returns the node's current standing.
        absence_seconds: How long a rival keeps its addresses while only its kernel responds.
    """

    own: Candidate
    elect: Callable[[float, Iterable[bytes]], Election]
    standing: Callable[[], ConnectionState]
    absence_seconds: float = math.inf


class Speaker:
    """Announces addresses on one uplink, once :meth:`set_carrier` reports that the link is up.

    Args:
        notify: Called with the addresses that were gained and the addresses that were lost.
    """

    def __init__(self, uplink: int, sockets: LinkSockets, role: Role, claims: KernelClaims, notify: Notify) -> None:
        self._uplink, self._sockets, self._role, self._claims, self._notify = uplink, sockets, role, claims, notify
        self._loop = asyncio.get_running_loop()
        self._carrier = Carrier(is_up=False, changes=0, mac=bytes(6))
        self._election = Election(role.own, frozenset(), 0.0)
        self._queries = ClaimQueries(role.absence_seconds)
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
        if not carrier.is_up:
            if self.held:
                self._notify((), self.held)
            self._election = Election(self._role.own, frozenset(), self._loop.time())
            self._prune_claims()
        elif not previous.is_up:
            inherited = [address for address, uplink in self._claims.read().items() if uplink == self._uplink]
            self._election = self._role.elect(self._loop.time(), inherited)
            self._notify(self.held, ())
            self._prune_claims()
        elif carrier != previous:
            self._election.announce(self.held)
        self._due.set()

    async def run(self) -> None:
        """Run until cancelled. The kernel keeps the addresses that are still held then."""
        try:
            while True:
                began = self._loop.time()
                self._run_round(began)
                await asyncio.sleep(min(max(REST_SECONDS, (self._loop.time() - began) * REST_FACTOR), 5 * REST_SECONDS))
                await self._wait()
        finally:
            self._run_round(self._loop.time())

    def _run_round(self, now: float) -> None:
        """Run one round of the election, and answer ARP and NDP.

        Advertisements are read first, because other nodes may have taken over during a stall.
        """
        sockets, election, mac = self._sockets, self._election, self._carrier.mac
        for frame in receive(sockets.adverts):
            if advert := Advert.parse(frame[ETHERNET.size :]):
                self._receive_advert(advert, frame, now)
        election.set_connection_state(self._role.standing())
        step = election.step(now)
        self._advertise(step.adverts)
        for holder, query in self._queries.take_due(now):
            sockets.send(ETHERNET.pack(holder, mac, ETH_P_ADVERT) + query)
        if step.lost:
            self._prune_claims()
        if step.announced:  # these include contested addresses, which the kernel has given up
            self._claims.add(step.announced, self._uplink, mac)
        for address in step.announced:
            sockets.send(build_announcement(address, mac))
        for opened, response in ((sockets.arp, reply_to_arp), (sockets.solicitations, reply_to_solicitation)):
            for frame in receive(opened) if election.held else ():
                if reply := response(frame, election.held, mac):
                    sockets.send(reply)
        if step.gained or step.lost:
            self._notify(step.gained, step.lost)

    def _receive_advert(self, advert: Advert, frame: bytes, now: float) -> None:
        self._election.receive_advert(advert, now)
        if advert.sender.id != self._role.own.id and self._election.wants_any(advert.addresses()):
            destination, sender, _ = ETHERNET.unpack_from(frame)
            self._queries.record(advert, sender, now, is_response=destination != ADVERT_GROUP)

    def _prune_claims(self) -> None:
        self._claims.retain(lambda address, uplink: uplink != self._uplink or address in self.held)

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

"""Elects the node on a link that answers ARP and NDP for each Service address. No I/O.

The election is modelled on VRRP (RFC 9568). Each eligible node claims an address until it receives
a claim from a node of higher rank. Claims list their addresses, so the election works even if the
nodes know different Services. Claims travel on the same link as client traffic, so a node that is
cut off from the other nodes cannot reach clients either.
"""

from collections.abc import Container, Iterable, Set
from itertools import islice, takewhile
from typing import Final, NamedTuple

from services.agent.features.l2.adverts import Advert, AnnouncedAddresses, PeerClaims
from services.agent.features.l2.rank import Candidate, ConnectionState

HEARTBEAT_SECONDS: Final = 0.3
ADVERT_TTL_SECONDS: Final = 4 * HEARTBEAT_SECONDS
LISTEN_SECONDS: Final = 2.5 * HEARTBEAT_SECONDS
"""Time for which a node that has just joined the link listens before it claims addresses."""
REPEAT_SECONDS: Final = 1.0
MAX_ANNOUNCED: Final = 128
"""Maximum number of addresses announced in one step."""


class Step(NamedTuple):
    """The result of an election step: frames to send, and the addresses gained and lost."""

    adverts: list[Advert]
    announced: list[bytes]
    """Addresses for a gratuitous ARP or an unsolicited neighbour advertisement."""
    gained: list[bytes]
    lost: list[bytes]


class Election:
    """The election state of one candidate, which is one uplink of this node.

    Args:
        wanted: Addresses that the candidate may claim. Call :meth:`mark_changed` after changing
            them.
        sticky: Addresses that it leaves to a healthy holder, because a move would end connections.
        inherited: Addresses that the kernel has held since the previous agent stopped.
    """

    def __init__(
        self,
        own: Candidate,
        wanted: Set[bytes],
        now: float,
        sticky: Container[bytes] = (),
        inherited: Iterable[bytes] = (),
    ) -> None:
        self._own, self._wanted, self._sticky = own, wanted, sticky
        self._holdings, self._claims = AnnouncedAddresses(), PeerClaims()
        self.held = self._holdings.page_of.keys()
        self._listens_until = now + LISTEN_SECONDS
        self._beat_at = now
        self._doubted = set(wanted)
        self._claim_at: dict[bytes, float] = {}
        self._unannounced: dict[bytes, None] = {}
        self._repeat_at: dict[bytes, float] = {}
        for address in filter(wanted.__contains__, inherited):
            self._holdings.add(address)
        self.announce(self.held)

    def is_claimed(self, address: bytes) -> bool:
        """Return True if this candidate or a rival holds an address."""
        return address in self.held or any(self._claims.rivals(address))

    def wants_any(self, addresses: Iterable[bytes]) -> bool:
        """Return True if this candidate may claim one of the addresses."""
        return not self._wanted.isdisjoint(addresses)

    def mark_changed(self, addresses: Iterable[bytes]) -> None:
        """Mark addresses for re-evaluation in the next step."""
        self._doubted.update(addresses)

    def set_connection_state(self, standing: ConnectionState) -> None:
        """Update the state of the node's bus connection, which affects its rank."""
        if standing is not self._own.standing:
            self._own = self._own._replace(standing=standing)
            self.mark_changed(self._wanted)

    def receive_advert(self, advert: Advert, now: float) -> None:
        """Process a received advertisement.

        Contested addresses are announced again, because neighbours may have cached the rival's MAC.
        """
        if advert.sender.id != self._own.id:
            changed = self._claims.store_advert(advert, now)
            self.mark_changed(changed)
            self.announce(changed)

    def announce(self, addresses: Iterable[bytes]) -> None:
        """Queue an announcement for each of the given addresses that this node holds."""
        self._unannounced.update((address, None) for address in addresses if address in self.held)

    def step(self, now: float) -> Step:
        """Release and claim addresses, and return the frames that are due."""
        expired = self._claims.expire(now)
        self.announce(expired)  # neighbours may use the rival that fell silent
        doubted, self._doubted = self._doubted | expired, set()
        lost = [address for address in doubted if not self._update_claim(address, now) and address in self.held]
        # Send the old pages once more: after a partition, the winner may not know that it had a
        # rival.
        adverts = self._adverts({self._holdings.page_of[address] for address in lost})
        gained = [address for address, at in self._claim_at.items() if at <= now]
        for address in gained:
            del self._claim_at[address]
        pages = {*map(self._holdings.remove, lost), *map(self._holdings.add, gained)}
        if now >= self._beat_at:
            self._beat_at = now + HEARTBEAT_SECONDS
            pages.update(self._holdings.pages)
        self.announce(gained)
        return Step(adverts + self._adverts(pages), self._take_announcements(now), gained, lost)

    def next_step_time(self) -> float:
        """Return when the next step is due, unless an advertisement arrives earlier."""
        if self._unannounced:
            return 0.0
        repeat = islice(self._repeat_at.values(), 1)
        return min(self._beat_at, self._claims.next_expiry(), *self._claim_at.values(), *repeat)

    def _update_claim(self, address: bytes, now: float) -> bool:
        """Schedule or cancel the claim of an address. Return True if this node should hold it."""
        if address not in self._wanted or self._is_outranked(address):
            self._claim_at.pop(address, None)
            return False
        if address not in self.held:
            self._claim_at.setdefault(address, max(now, self._listens_until) + self._claim_delay_seconds(address))
        return True

    def _is_outranked(self, address: bytes) -> bool:
        blocks = Candidate.blocks_sticky_claim if address in self._sticky else Candidate.blocks_claim
        wins = Candidate.outranks if address in self.held else blocks
        return any(wins(each, self._own, address) for each in self._claims.rivals(address))

    def _claim_delay_seconds(self, address: bytes) -> float:
        return self._own.claim_delay_seconds(address)

    def _adverts(self, pages: Iterable[int]) -> list[Advert]:
        return [
            Advert(self._own, page, ADVERT_TTL_SECONDS, b"".join(self._holdings.pages.get(page, ()))) for page in pages
        ]

    def _take_announcements(self, now: float) -> list[bytes]:
        first = list(islice(self._unannounced, MAX_ANNOUNCED))
        for address in first:
            del self._unannounced[address]
            self._repeat_at.pop(address, None)  # keeps the dict ordered by time
            self._repeat_at[address] = now + REPEAT_SECONDS
        due = takewhile(lambda address: self._repeat_at[address] <= now, self._repeat_at)
        again = list(islice(due, MAX_ANNOUNCED - len(first)))
        for address in again:
            del self._repeat_at[address]
        return [address for address in first + again if address in self.held]

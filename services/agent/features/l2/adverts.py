"""Encodes and tracks the Ethernet frames with which nodes tell each other the Service addresses
that they announce on a link. No I/O.

The sender's address list is split into numbered pages, and each frame carries one page. In the
layout, ``candidate`` identifies the sender's uplink, ``standing`` is the state of the sender's NATS
connection, and sizes are in bytes::

    "CIL1" | candidate (8) | standing (1) | page (2) | lifetime in ms (2) | count (1) | addresses

A page replaces the sender's previous page with the same number. An empty page withdraws it.
"""

from collections.abc import Iterable
from itertools import count
from math import inf
from struct import Struct
from typing import Final, NamedTuple, Self

from services.agent.features.l2.rank import Candidate, ConnectionState

MAGIC: Final = b"CIL1"
HEADER: Final = Struct("!4s8sBHHB")
ADDRESS_BYTES: Final = 16
PAGE_ADDRESSES: Final = 75
"""Number of addresses per page, chosen so that a frame fits the minimum IPv6 MTU."""
MAX_LIFE_SECONDS: Final = 5.0
MAX_PAGES: Final = 8192
MAX_CLAIMS: Final = 65_536


class Advert(NamedTuple):
    """An advertisement: one page of the list of addresses that a node claims."""

    sender: Candidate
    page: int
    life_seconds: float
    packed: bytes
    """The page's addresses, each in ``struct address`` form."""

    @classmethod
    def parse(cls, payload: bytes) -> Self | None:
        """Parse a frame's payload. Return None if it is not a valid advertisement."""
        if len(payload) < HEADER.size:
            return None
        magic, sender, status, page, life_ms, number = HEADER.unpack_from(payload)
        packed = payload[HEADER.size : HEADER.size + number * ADDRESS_BYTES]
        if magic != MAGIC or status > ConnectionState.CUT_OFF or len(packed) != number * ADDRESS_BYTES:
            return None
        return cls(Candidate(sender, ConnectionState(status)), page, min(life_ms / 1000, MAX_LIFE_SECONDS), packed)

    def pack(self) -> bytes:
        """Encode the advertisement as a frame's payload."""
        life_ms, number = round(self.life_seconds * 1000), len(self.packed) // ADDRESS_BYTES
        return HEADER.pack(MAGIC, *self.sender, self.page, life_ms, number) + self.packed

    def addresses(self) -> set[bytes]:
        """Return the addresses that the sender claims on this page."""
        return {self.packed[at : at + ADDRESS_BYTES] for at in range(0, len(self.packed), ADDRESS_BYTES)}


class AnnouncedAddresses:
    """The addresses that this node announces, grouped into pages.

    An address never moves to another page, so adding or removing it changes only one page.
    """

    def __init__(self) -> None:
        self.page_of: dict[bytes, int] = {}
        self.pages: dict[int, list[bytes]] = {}

    def add(self, address: bytes) -> int:
        """Add an address to the first page with free space, and return the page number."""
        page = self.page_of[address] = next(each for each in count() if len(self.pages.get(each, ())) < PAGE_ADDRESSES)
        self.pages.setdefault(page, []).append(address)
        return page

    def remove(self, address: bytes) -> int:
        """Remove an address, and return the number of the page that contained it."""
        page = self.page_of.pop(address)
        self.pages[page].remove(address)
        if not self.pages[page]:
            del self.pages[page]
        return page


PageKey = tuple[bytes, int]


class PeerClaims:
    """The unexpired advertisements of other nodes, limited by MAX_PAGES and MAX_CLAIMS.

    An unchanged advertisement costs only one comparison.
    """

    def __init__(self) -> None:
        self._pages: dict[PageKey, Advert] = {}
        self._ends: dict[PageKey, float] = {}
        self._by_address: dict[bytes, dict[PageKey, Candidate]] = {}
        self._bytes = 0

    def rivals(self, address: bytes) -> Iterable[Candidate]:
        """Return the other candidates that claim an address."""
        return self._by_address.get(address, {}).values()

    def store_advert(self, advert: Advert, now: float) -> set[bytes]:
        """Store a received page, and return the addresses whose claims may have changed."""
        key = (advert.sender.id, advert.page)
        changed: set[bytes] = set()
        if self._pages.get(key) != advert:
            changed = self._remove_page(key) if key in self._pages else changed
            if not advert.packed or len(self._pages) >= MAX_PAGES or self._bytes >= MAX_CLAIMS * ADDRESS_BYTES:
                return changed
            self._pages[key] = advert
            self._bytes += len(advert.packed)
            for address in advert.addresses():
                self._by_address.setdefault(address, {})[key] = advert.sender
                changed.add(address)
        self._ends[key] = now + advert.life_seconds
        return changed

    def expire(self, now: float) -> set[bytes]:
        """Remove the expired pages, and return their addresses."""
        over = [key for key, end in self._ends.items() if end <= now]
        return {address for key in over for address in self._remove_page(key)}

    def next_expiry(self) -> float:
        """Return the time at which the next page expires."""
        return min(self._ends.values(), default=inf)

    def _remove_page(self, key: PageKey) -> set[bytes]:
        advert = self._pages.pop(key)
        del self._ends[key]
        self._bytes -= len(advert.packed)
        for address in (addresses := advert.addresses()):
            del self._by_address[address][key]
            if not self._by_address[address]:
                del self._by_address[address]
        return addresses

"""Encodes and tracks the frames in which a node advertises the addresses that it holds. No I/O.

Each frame carries one page of the sender's address list::

    "CIL1" | candidate (8) | standing (1) | page (2) | lifetime in ms (2) | count (1) | addresses

A page replaces the sender's previous page with the same number. An empty page withdraws it.
"""

from collections.abc import Iterable
from itertools import count
from math import inf
from struct import Struct
from typing import Final, NamedTuple, Self

from services.agent.announcer.rank import Candidate, Standing

MAGIC: Final = b"CIL1"
HEAD: Final = Struct("!4s8sBHHB")
ADDRESS_BYTES: Final = 16
PAGE_ADDRESSES: Final = 75
"""Addresses that fit the least MTU of IPv6."""
MAX_LIFE_SECONDS: Final = 5.0
MAX_PAGES: Final = 8192
MAX_CLAIMS: Final = 65_536


class Advert(NamedTuple):
    """One page of a holder."""

    sender: Candidate
    page: int
    life_seconds: float
    packed: bytes
    """Its addresses, each a ``struct address``."""

    @classmethod
    def parse(cls, payload: bytes) -> Self | None:
        """Read a frame's payload; None: it is no advertisement."""
        if len(payload) < HEAD.size:
            return None
        magic, sender, standing, page, life_ms, number = HEAD.unpack_from(payload)
        packed = payload[HEAD.size : HEAD.size + number * ADDRESS_BYTES]
        if magic != MAGIC or standing > Standing.CUT_OFF or len(packed) != number * ADDRESS_BYTES:
            return None
        return cls(Candidate(sender, Standing(standing)), page, min(life_ms / 1000, MAX_LIFE_SECONDS), packed)

    def pack(self) -> bytes:
        """Return it as a frame's payload."""
        life_ms, number = round(self.life_seconds * 1000), len(self.packed) // ADDRESS_BYTES
        return HEAD.pack(MAGIC, *self.sender, self.page, life_ms, number) + self.packed

    def addresses(self) -> set[bytes]:
        """Return the addresses that it claims."""
        return {self.packed[at : at + ADDRESS_BYTES] for at in range(0, len(self.packed), ADDRESS_BYTES)}


class Holdings:
    """Addresses that this node holds; each stays on its page, so that a change changes one."""

    def __init__(self) -> None:
        self.page_of: dict[bytes, int] = {}
        self.pages: dict[int, list[bytes]] = {}

    def add(self, address: bytes) -> int:
        """Hold an address; return its page."""
        page = self.page_of[address] = next(each for each in count() if len(self.pages.get(each, ())) < PAGE_ADDRESSES)
        self.pages.setdefault(page, []).append(address)
        return page

    def remove(self, address: bytes) -> int:
        """Hold it no more; return the page that had it."""
        page = self.page_of.pop(address)
        self.pages[page].remove(address)
        if not self.pages[page]:
            del self.pages[page]
        return page


PageKey = tuple[bytes, int]


class Claims:
    """Pages of others that are alive, within bounds; one that is as before costs a comparison."""

    def __init__(self) -> None:
        self._pages: dict[PageKey, Advert] = {}
        self._ends: dict[PageKey, float] = {}
        self._by_address: dict[bytes, dict[PageKey, Candidate]] = {}
        self._bytes = 0

    def rivals(self, address: bytes) -> Iterable[Candidate]:
        """Return those who claim an address."""
        return self._by_address.get(address, {}).values()

    def hear(self, advert: Advert, now: float) -> set[bytes]:
        """Take a page; return the addresses whose claims it may have changed."""
        key = (advert.sender.id, advert.page)
        changed: set[bytes] = set()
        if self._pages.get(key) != advert:
            changed = self._forget(key) if key in self._pages else changed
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
        """Forget the pages whose time is up; return their addresses."""
        over = [key for key, end in self._ends.items() if end <= now]
        return {address for key in over for address in self._forget(key)}

    def next_end(self) -> float:
        """Return when the next page's time is up."""
        return min(self._ends.values(), default=inf)

    def _forget(self, key: PageKey) -> set[bytes]:
        advert = self._pages.pop(key)
        del self._ends[key]
        self._bytes -= len(advert.packed)
        for address in (addresses := advert.addresses()):
            del self._by_address[address][key]
            if not self._by_address[address]:
                del self._by_address[address]
        return addresses
